"""Runs `submit train` for a job file that sets `nodes`, where the weights of several jobs are combined."""

from __future__ import annotations

import json

import click

from ...client.requester.progress import comparison_lines
from ...client.requester.result import Result
from ...client.requester.results import check_free_space, folder_of_run, money_json, save_combined
from ...client.requester.summary import cost_rows
from ...client.training.chart import VALIDATION_PREFIX
from ...client.training.following import end_metrics, follow, tracking
from ...client.training.reporters import Record
from ...client.training.trainers import continue_script
from ...client.training.training import Training
from ...common.text import plain
from ...protocol.errors import LocalError
from ...protocol.loss_curve import metric_text
from ...protocol.units import format_cyx
from ...scheduler.contract.start_comparison import comparison_json
from ..extension import adapter_hints
from .options import SubmitOptions
from .placing import exit_code
from .prices import estimate_json

_NOT_WITH_NODES = {
    "detach": "this process combines the weights after each round",
    "pin": "no receipt covers the combined weights",
    "pack": "a packed order is a single job",
}


def check_team(options: SubmitOptions) -> None:
    """Raise LocalError for options that work only with a single job."""
    for name, reason in _NOT_WITH_NODES.items():
        if getattr(options, name, None):
            raise LocalError(f"does not work with nodes: {reason}", field=name, fix=f"leave out --{name} or nodes")


def estimate_team(options: SubmitOptions, training: Training) -> int:
    """Print the estimate for all jobs together."""
    with options.client() as client:
        estimate = training.estimate(client)
    max_cost_note = ""
    if estimate.shows_prices and not estimate.reason:
        max_cost_note = f"; a max_cost has to cover {format_cyx(estimate.cost_low_micro_cyx)} CYX"
    click.echo(estimate_json(estimate) if options.as_json else f"{estimate}{max_cost_note}")
    return 0


def train_team(options: SubmitOptions, training: Training, record: Record) -> int:
    """Run all rounds, and save the combined weights with each job's receipt."""
    folder = options.results_folder()
    check_free_space(folder, training.request.size.state_bytes)
    with options.client() as client, tracking(training.request, record) as tracker:
        run = follow(client, training.plan, tracker)
    result = run.result
    jobs = run.jobs
    assert result.weights is not None
    folder = options.output or folder_of_run(jobs, options.account.folder)
    by_job = {job.job: job.receipt for job in jobs if job.receipt is not None}
    weights, receipts = save_combined(result.job, result.weights, by_job, folder)
    if run.record is not None:
        run.record.finish({"weights": weights})
    metric_rows = [] if run.record is None else run.record.rows()
    last_row = metric_rows[-1] if metric_rows else {}
    validation = {
        name.removeprefix(VALIDATION_PREFIX): value
        for name, value in last_row.items()
        if name.startswith(VALIDATION_PREFIX)
    }
    if options.as_json:
        outcome = {"job_id": result.job, "reason": result.reason, "weights": weights}
        outcome |= {"job_state": result.job_state, "outcome": result.outcome or result.job_state, "fix": result.fix}
        parts = {"jobs": [job.job for job in jobs], "receipts": receipts, **result.files}
        metrics = {"validation_metrics": validation, "training_metrics": end_metrics(metric_rows)}
        fields = {**outcome, **parts, **money_json(result.money), **metrics}
        click.echo(json.dumps(fields | comparison_json(result.start_comparison)))
        return _conclude(training, result, metric_rows)
    rows = [
        ("jobs", f"{len(jobs)}; the last one is {result.job}"),
        ("status", result.view.with_reason(plain(result.reason))),
        ("result", weights),
        ("adapter", result.files.get("adapter", "")),
        ("validation", "  ".join(f"{plain(name)} {metric_text(value)}" for name, value in validation.items())),
        ("receipts", f"{len(receipts)} in {folder}"),
        ("outcome", result.view.label),
        *cost_rows(result.money, tracker.progress.display),
        ("verification", str(result.verification)),
    ]
    click.echo("\n".join(f"{name:13} {text}" for name, text in rows if text))
    for line in comparison_lines(result.start_comparison):
        click.echo(line)
    if "adapter" in result.files:
        click.echo("\n".join(adapter_hints(result.files["adapter"])))
    return _conclude(training, result, metric_rows)


def _conclude(training: Training, result: Result, rows: list[dict[str, float]]) -> int:
    """Continue a Trainer's script and return the exit code, or raise the error of an adapter that was not written."""
    if result.errors:
        raise result.errors[0]
    continue_script(training.prepared, result, rows)
    return exit_code(result, has_result=True)

"""Runs a sweep for `finetune`, `submit train` and `job rerun`, and prints its table."""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import click
import trio

from ...common.phases import begin_phase
from ...common.screen import progress_bar
from ...common.text import aligned, plain
from ...prepare.spec import FinetuneSpec, JobSpec
from ...protocol.errors import LocalError
from ...protocol.order import TrainOrder
from ...protocol.units import format_cyx
from ..extension import adapter_hints
from ..options.display import current_display
from .placing import WITHOUT_RESULT
from .prices import estimate_json
from .startup import preparing_finetunings, show_phases

if TYPE_CHECKING:
    from ...client.requester.estimate import Estimate
    from ...client.runs.plan import RunPlan
    from ...client.runs.sweep_table import Sweep
    from ...scheduler.buyer.request import JobRequest
    from ...scheduler.buyer.terms import JobTerms
    from .train_options import TrainOptions

Grid = Sequence[Mapping[str, Any]]
_FOR_ONE_JOB = {"pack": "pack", "show": "show", "picture": "diagram"}


def submit_sweep(
    spec: JobSpec,
    grid: Grid,
    options: TrainOptions,
    name: str,
    *,
    adjust_terms: Callable[[JobTerms], JobTerms] = lambda terms: terms,
    check_order: Callable[[TrainOrder], None] = lambda order: None,
    **capture_options: Any,
) -> int:
    """Dry-run, estimate or run the sweep called `name`, and return the exit code. `check_order` gets run 1."""
    from ...client.training.sweep_plans import check_sweep, sweep_plans

    for option, flag in _FOR_ONE_JOB.items():
        if getattr(options, option):
            raise LocalError("takes a single job, and not a sweep", field=flag, fix="give each setting one value")
    options = replace(options.for_spec(spec), has_draft=False)
    check_sweep(spec, name, len(grid), options.account.folder)
    show_phases()
    options = options.check()
    with (
        preparing_finetunings(spec, options.account, submits=options.submits)
        if isinstance(spec, FinetuneSpec)
        else nullcontext()
    ) as captures:
        plans = sweep_plans(
            spec,
            grid,
            client=None if options.is_offline else options.client(),
            adjust_terms=lambda terms: replace(adjust_terms(terms), **options.waiting_terms),
            as_flags=True,
            captures=captures,
            **capture_options,
        )
    order = plans[0].request.order
    assert isinstance(order, TrainOrder)
    check_order(order)
    if options.dry_run:
        return _dry_run([plan.request for plan in plans], grid, as_json=options.as_json)
    begin_phase("asking who can run the sweep")
    if options.estimate:
        return _estimate([plan.request for plan in plans], options)
    with progress_bar("sweep") as show:
        sweep = trio.run(_run, plans, options, name, show)
    shows_prices = current_display().for_terms(plans[0].request.terms).shows_prices
    return print_sweep(sweep, as_json=options.as_json, shows_prices=shows_prices, is_detached=options.detach)


async def _run(plans: Sequence[RunPlan], options: TrainOptions, name: str, show: Callable[[float, str], None]) -> Sweep:
    from rich.console import Console

    from ...client.requester.session import open_session
    from ...client.runs.several import JobsProgress
    from ...client.runs.sweep_driver import SweepDriver
    from .cancelling import cancelling

    progress = JobsProgress(current_display(), show)
    async with open_session(options.account) as session:
        driver = SweepDriver(session, report=progress.write)
        async with (
            progress.showing(session, driver.job_logs),
            cancelling(driver.cancel, session.are_cancellations_delivered, Console(stderr=True)),
        ):
            return await driver.start(plans, name, output=options.output, detach=options.detach, pin=options.pin)


def _estimate(requests: Sequence[JobRequest], options: TrainOptions) -> int:
    from rich.console import Console

    from ...client.requester.session import open_session
    from ...client.runs.sweep_quote import run_estimates, total_estimate, with_shares
    from .prices import show_estimate

    async def ask() -> Estimate:
        async with open_session(options.account) as session:
            estimates = await run_estimates(session, requests)
            estimate = await total_estimate(session, requests[0], estimates)
            show_estimate(Console(stderr=True), estimate, requests[0].terms, limits=True)
            with_shares(requests, estimates)
            return estimate

    estimate = trio.run(ask)
    if options.as_json:
        click.echo(estimate_json(estimate))
    return 0


def _dry_run(requests: Sequence[JobRequest], grid: Grid, *, as_json: bool) -> int:
    """List the runs, which have all been validated, and try the first."""
    from ...client.runs.sweep_quote import shares
    from .capturing import dry_run_job

    shares("max_cost", requests[0].terms.max_cost, [request.cost_of(1) for request in requests])
    runs = [
        {"settings": swept, "steps": request.units, "memory_mb": request.memory_mb}
        for swept, request in zip(grid, requests, strict=True)
    ]
    if not as_json:
        rows = [("run", *grid[0], "steps", "memory (MB)")]
        for number, (swept, request) in enumerate(zip(grid, requests, strict=True), 1):
            rows.append(tuple(map(str, (number, *swept.values(), request.units, request.memory_mb))))
        click.echo(
            "\n".join([*aligned(rows), "", "All runs are valid, and share any limits below. This is the first:"])
        )
    return dry_run_job(requests[0], as_json=as_json, more_json={"runs": runs})


def print_sweep(sweep: Sweep, *, as_json: bool, shows_prices: bool, is_detached: bool = False) -> int:
    """Print a sweep's table. The exit code is 0 only if all runs have succeeded, or with `is_detached` may still."""
    from ...client.runs.sweep_table import sweep_json, table_lines

    fields = sweep_json(sweep)
    open_count = sum(run.job_state not in ("ended", "stopped") for run in sweep.runs)
    rows = [("sweep", plain(sweep.name))]
    hints = []
    if shows_prices and fields["cost_micro_cyx"] is not None:
        rows.append(("cost", f"{format_cyx(fields['cost_micro_cyx'])} CYX{' so far' * bool(open_count)}"))
    if (best := sweep.best) is not None:
        rows.append(("best so far" if open_count else "best", plain(best.name)))
        rows += [(kind, best.files[kind]) for kind in ("adapter", "weights") if kind in best.files][:1]
        hints = adapter_hints(best.files["adapter"], plain(best.name)) if "adapter" in best.files else []
    if is_detached and open_count and not sweep.errors:
        rows.append(("detached", "the workers have all that they need, so you can close this laptop or switch it off"))
    if open_count:
        rows.append(("to follow it", f"cyxnode job watch {shlex.quote(plain(sweep.name))}"))
    lines = [
        *table_lines(sweep, shows_prices=shows_prices),
        "",
        *(f"{label:13} {text}" for label, text in rows),
        *hints,
    ]
    click.echo(json.dumps(fields) if as_json else "\n".join(lines))
    is_good = all(is_detached if run.outcome is None else run.outcome.is_success for run in sweep.runs)
    return 0 if is_good and not sweep.errors else WITHOUT_RESULT

"""`cyxnode job metrics`: prints the curves of a training job from its run record."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from statistics import fmean
from typing import TYPE_CHECKING, NamedTuple

import click

from ...common.text import aligned, plain
from ...protocol.errors import LocalError
from ...protocol.job_kinds import traits
from ...protocol.loss_curve import metric_text
from ..submit.placing import WITHOUT_RESULT
from .look import job_options
from .several import find_jobs, is_one_job, job_ids_argument, report_each, report_runs_without_job

if TYPE_CHECKING:
    from ...client.record.entries import Curve
    from ...client.record.store import RunRecord
    from ...client.requester.job_index import JobIndex
    from ...scheduler.buyer.log.job_log import JobLog

RANGES_SHOWN = 20
_NOT_COMPARED = ("epoch", "learning_rate", "total_time_ms")


@click.command()
@job_ids_argument
@job_options("Print one JSON object per job, with every point of every curve.")
@click.option("--csv", "as_csv", is_flag=True, help="Print one row per step, with a column per metric.")
def metrics(job_ids: Sequence[str], home: Path, name: str, as_json: bool, as_csv: bool) -> int:
    """Show the loss and the other metrics of JOB_ID over all its steps, also while it runs. Several jobs, or the runs
    of a sweep, are compared."""
    from ...client.record.run_view import run_name
    from ...client.record.views import write_csv
    from ...client.requester.job_index import open_job_index

    if as_json and as_csv:
        raise LocalError("cannot be combined with --json", field="csv", fix="give one of them")
    with open_job_index(home, name) as job_index:
        is_single = is_one_job(job_index, job_ids)
        job_logs = find_jobs(job_index, job_ids, partial(job_index.find, whole_run=True))
        missing_count = report_runs_without_job(job_index, job_ids)
    run_names = [run_name(job_log) for job_log in job_logs]
    runs = dict[str, _Run]()

    def read(job_log: JobLog) -> None:
        run = _read_run(job_index, job_log, "" if is_single else f"{plain(run_name(job_log))}: ")
        runs[run_name(job_log) if run_names.count(run_name(job_log)) == 1 else job_log.name] = run
        if as_json:
            points = {metric: curve._asdict() for metric, curve in run.curves.items()}
            click.echo(json.dumps({"job_id": job_log.name, "recorded": run.record is not None, "curves": points}))

    if is_single:
        read(job_logs[0])
        code = 0
        curves = runs[run_names[0]].curves
    else:
        code = report_each(job_logs, read) or WITHOUT_RESULT * bool(missing_count)
        curves = {f"{label}/{metric}": curve for label, run in runs.items() for metric, curve in run.curves.items()}
    if as_csv:
        write_csv(curves, sys.stdout)
    elif not (as_json or curves):
        click.echo("this job has no metrics" if is_single else "these jobs have no metrics")
    elif not as_json:
        click.echo("\n".join(_summary_lines(curves) if is_single else _comparison_lines(runs)))
    return code


class _Run(NamedTuple):
    record: RunRecord | None
    curves: Mapping[str, Curve]


def _read_run(job_index: JobIndex, job_log: JobLog, note_prefix: str) -> _Run:
    from ...client.record.views import NOT_RECORDED, journal_curves

    if traits(job_log.kind).counts_seconds:
        fix = f"see its output with cyxnode job logs {job_log.name}"
        raise LocalError("is a script job, which reports no metrics", field="job_id", fix=fix)
    record = job_index.record(job_log)
    curves = journal_curves(job_log) if record is None else record.curves()
    if record is None:
        click.echo(f"note: {note_prefix}{NOT_RECORDED} for this job, and its curves may be thinned", err=True)
    if not job_log.ended and not job_index.running(job_log):
        advice = f"cyxnode job result {job_log.name} fetches its metrics"
        click.echo(f"note: {note_prefix}the job is detached; {advice}", err=True)
    return _Run(record, curves)


def _comparison_lines(runs: Mapping[str, _Run]) -> list[str]:
    """Return tables with a column per run: the settings that differ, each metric's last value, and both losses."""
    from ...client.record.differences import differing_settings, setting_text
    from ...client.record.views import index_ranges

    labels = [plain(label) for label in runs]
    recorded = (run.record and run.record.settings() for run in runs.values())
    settings = differing_settings([run_settings.spec if run_settings else {} for run_settings in recorded])
    rows = [("run", *labels)]
    for name in dict.fromkeys(name for values in settings for name in values):
        rows.append((name, *(setting_text(values[name]) if name in values else "-" for values in settings)))
    all_curves = [run.curves for run in runs.values()]
    rows.append(("steps", *(str(curves["loss"].steps[-1]) if "loss" in curves else "-" for curves in all_curves)))
    for name in dict.fromkeys(name for curves in all_curves for name in curves if name not in _NOT_COMPARED):
        last_values = (metric_text(curves[name].values[-1]) if name in curves else "-" for curves in all_curves)
        rows.append((f"last {plain(name)}", *last_values))
    lines = aligned(rows)
    for name in ("loss", "validation_loss"):
        columns = [dict(zip(*curves.get(name, ((), ())), strict=True)) for curves in all_curves]
        steps = sorted({step for column in columns for step in column})
        rows = [(f"{name} at step" if len(steps) <= RANGES_SHOWN else f"mean {name} of steps", *labels)]
        for span in index_ranges(len(steps), RANGES_SHOWN):
            span_steps = steps[span.start : span.stop]
            losses = ([column[step] for step in span_steps if step in column] for column in columns)
            label = "-".join(map(str, dict.fromkeys((span_steps[0], span_steps[-1]))))
            rows.append((label, *(metric_text(fmean(values)) if values else "-" for values in losses)))
        lines += ["", *aligned(rows)] if steps else []
    return lines


def _summary_lines(curves: Mapping[str, Curve]) -> list[str]:
    """Return a table of each metric's ends and extremes, and tables of both losses by range of steps."""
    from ...client.record.views import index_ranges

    rows: list[tuple[str, ...]] = [("metric", "points", "first", "last", "min (step)", "max (step)")]
    for name, (steps, values) in curves.items():
        if name not in ("epoch", "total_time_ms"):
            extremes = [f"{metric_text(value)} ({steps[values.index(value)]})" for value in (min(values), max(values))]
            rows.append((plain(name), str(len(steps)), metric_text(values[0]), metric_text(values[-1]), *extremes))
    lines = aligned(rows)
    for name in sorted(curves.keys() & {"loss", "validation_loss"}):
        steps, values = curves[name]
        if len(steps) <= RANGES_SHOWN:
            rows = [("step", name)]
            rows += [(str(step), metric_text(value)) for step, value in zip(steps, values, strict=True)]
        else:
            rows = [("steps", f"mean {name}", "min", "max")]
            for span in index_ranges(len(steps), RANGES_SHOWN):
                losses = values[span.start : span.stop]
                figures = sum(losses) / len(losses), min(losses), max(losses)
                rows.append((f"{steps[span[0]]}-{steps[span[-1]]}", *(metric_text(figure) for figure in figures)))
        lines += ["", *aligned(rows)]
    return lines

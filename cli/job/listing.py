"""`cyxnode job list`: what has failed and why, which settings differ, and which run has the best validation loss."""

from __future__ import annotations

import json
from dataclasses import asdict
from pathlib import Path

import click

from ...client.limits import JOBS_LISTED_MAX
from ...client.record.states import JobState
from ...protocol.job_kinds import EVALUATION, KINDS
from ...scheduler.buyer.log.phases import Outcome
from ..options.display import current_display
from .accounts import endpoint_options
from .look import job_options
from .reading import ShownJob, read_jobs

JOBS_LISTED = 20
_OUTCOMES = {outcome.value: outcome for outcome in Outcome}
_LABELS = (*_OUTCOMES, *(state.label for state in JobState if state is not JobState.ENDED))


@click.command("list")
@job_options("Print one JSON object per job.")
@click.option(
    "--limit",
    default=JOBS_LISTED,
    show_default=True,
    type=click.IntRange(1, JOBS_LISTED_MAX),
    help="Jobs to show.",
)
@click.option(
    "--state",
    "labels",
    multiple=True,
    type=click.Choice(_LABELS),
    metavar="STATE",
    help="Show only jobs with this state or outcome, such as failed or running. It may be repeated.",
)
@click.option(
    "--kind",
    type=click.Choice([*(name for name, kind in KINDS.items() if not kind.is_interactive), EVALUATION]),
    help="Show only jobs of this kind.",
)
@click.option("--sweep", metavar="NAME", help="Show only the runs of this sweep.")
@endpoint_options
def list_jobs(
    home: Path,
    name: str,
    as_json: bool,
    limit: int,
    labels: tuple[str, ...],
    kind: str | None,
    sweep: str | None,
    rpc: str | None,
    program: str | None,
) -> None:
    """List this buyer's jobs, newest first, with the outcome or state of each. Runs of one model show the settings in
    which they differ, and the best validation loss is marked."""
    from ...client.record.job_record import Selection
    from ...client.requester.job_index import JobIndex
    from ...client.requester.standings import standings
    from ...client.requester.summary import JobSummary
    from .text import list_lines

    sweep_runs: list[JobSummary] = []  # A run is compared with all of its sweep, also those that a filter hides.

    def select(job_index: JobIndex) -> list[ShownJob]:
        records = job_index.records
        if labels:  # Only its worker may know the state of an open job.
            found = records.newest(Selection(kind=kind, sweep=sweep, is_open=True), JOBS_LISTED_MAX)
            for outcome in filter(None, map(_OUTCOMES.get, labels)):
                found += records.newest(Selection(kind=kind, sweep=sweep, outcome=outcome, is_open=False), limit)
            found.sort(key=lambda record: (record.created_at_ms, record.numbers), reverse=True)
        else:
            found = records.newest(Selection(kind=kind, sweep=sweep), limit)
        for sweep_name in {record.sweep for record in found} - {""}:
            sweep_runs.extend(map(job_index.summary, job_index.sweep(sweep_name)))
        return [ShownJob(record, job_index.logs_of(record)) for record in found]

    job_index, jobs = read_jobs(home, name, rpc, program, select)
    jobs = [job for job in jobs if not labels or {job.summary.view.label, job.summary.job_state.label} & {*labels}]
    jobs = jobs[:limit]
    summaries = [job.summary for job in jobs]
    shown_ids = {summary.record_id for summary in summaries}
    hidden_runs = [run for run in sweep_runs if run.record_id not in shown_ids]
    job_standings = standings(job_index.folder, [*summaries, *hidden_runs])[: len(summaries)]
    if as_json:
        for job, standing in zip(jobs, job_standings, strict=True):
            fields = asdict(job.summary) | asdict(standing) | ({} if job.details is None else job.details.fields)
            click.echo(json.dumps({**fields, "cancel_pending": job.summary.job_state == JobState.CANCELLING}))
    elif jobs:
        descriptions = {job.summary.number: job.details.description for job in jobs if job.details is not None}
        click.echo("\n".join(list_lines(summaries, current_display(), descriptions, job_standings)))
        if len(jobs) == limit:
            click.echo(f"older ones: --limit {min(JOBS_LISTED_MAX, 10 * limit)}", err=True)
    elif labels or kind or sweep is not None:
        click.echo(f"{name} has no such job")
    else:
        click.echo(f"{name} has submitted no job yet")

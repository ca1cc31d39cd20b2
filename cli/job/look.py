"""The commands that inspect a buyer's jobs: `cyxnode job list`, `status`, `explain` and `trace`.

They read a copy of the journal, so they work while `submit` is running. Commands that show costs first update open
contracts from the chain.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING

import click

from ...client.limits import JOBS_LISTED_MAX
from ...common.extensions import part_for_kind
from ...protocol.errors import LocalError
from ...protocol.job_kinds import traits
from ..options.display import current_display
from ..options.settings import Command, home_option, name_option, program_option, rpc_option
from .accounts import endpoint_options, given_rpc, updated_job_index
from .detached import read_reports
from .extension import JobDetails, KindCommands

if TYPE_CHECKING:
    from ...client.requester.explanation import Explanation
    from ...client.requester.job_index import JobIndex
    from ...client.requester.summary import JobPart, PhaseSpan
    from ...scheduler.buyer.log.job_log import JobLog

JOBS_LISTED = 20


def job_options(help_json: str = "Print one JSON object.") -> Callable[[Command], Command]:
    """Return a decorator that adds --home, --name and --json."""

    def decorate(command: Command) -> Command:
        command = click.option("--json", "as_json", is_flag=True, help=help_json)(command)
        return home_option(name_option("requester")(command))

    return decorate


def now_unix_ms() -> int:
    return time.time_ns() // 1_000_000


def _read_jobs(
    home: Path, name: str, rpc: str | None, program: str | None, select: Callable[[JobIndex], list[JobLog]]
) -> tuple[JobIndex, list[JobLog], dict[int, JobDetails]]:
    """Return what `updated_job_index` does, and the details that need an open journal, by job number."""
    details = {}

    def select_with_details(job_index: JobIndex) -> list[JobLog]:
        jobs = select(job_index)
        for job_log in jobs:
            if (kind_commands := part_for_kind(KindCommands, job_log.kind)) is not None:
                details[job_log.number] = kind_commands.details(job_log)
        return jobs

    return *updated_job_index(home, name, rpc, program, select_with_details), details


@click.command("list")
@job_options("Print one JSON object per job.")
@click.option(
    "--limit",
    default=JOBS_LISTED,
    show_default=True,
    type=click.IntRange(1, JOBS_LISTED_MAX),
    help="Jobs to show.",
)
@endpoint_options
def list_jobs(home: Path, name: str, as_json: bool, limit: int, rpc: str | None, program: str | None) -> None:
    """List this buyer's jobs, newest first, with what each is doing and the command that it needs next."""
    from ...client.record.states import JobState
    from ...client.requester.summary import summarise
    from .text import list_lines

    job_index, jobs, details = _read_jobs(home, name, rpc, program, lambda index: index.latest(limit))
    reports = read_reports(job_index, jobs, program)
    summaries = [
        summarise(job_log, running=job_index.running(job_log), report=reports.get(job_log.number)) for job_log in jobs
    ]
    if as_json:
        for summary in summaries:
            fields = asdict(summary)
            if summary.number in details:
                fields |= details[summary.number].fields
            click.echo(json.dumps({**fields, "cancel_pending": summary.job_state == JobState.CANCELLING}))
    elif summaries:
        descriptions = {number: job_details.description for number, job_details in details.items()}
        click.echo("\n".join(list_lines(summaries, current_display(), descriptions)))
        if len(summaries) == limit:
            click.echo(f"older ones: --limit {min(JOBS_LISTED_MAX, 10 * limit)}", err=True)
    else:
        click.echo(f"{name} has submitted no job yet")


@click.command()
@click.argument("job_id")
@job_options()
@endpoint_options
def status(job_id: str, home: Path, name: str, as_json: bool, rpc: str | None, program: str | None) -> None:
    """Show a job's status, result, receipt, cost and settings. JOB_ID may be a prefix or a run's name."""
    from ...client.record.views import record_json
    from ...client.requester.job_index import RESULT_FILES, is_share
    from ...client.requester.result import logged_result
    from ...client.requester.summary import summarise
    from .record_text import record_lines
    from .text import status_lines

    job_index, (job_log,), details = _read_jobs(
        home, name, rpc, program, lambda index: [index.find(job_id, whole_run=True)]
    )
    kind_commands = part_for_kind(KindCommands, job_log.kind)
    running = job_index.running(job_log)
    files = job_index.results(job_log)
    report = read_reports(job_index, [job_log], program).get(job_log.number)
    record = job_index.record(job_log)
    try:
        run_fields = record_json(record)
    except LocalError as error:
        click.echo(f"warning: {error}", err=True)
        record = None
        run_fields = record_json(None)
    if is_share(job_log):
        click.echo("note: the state, cost, weights and metrics are those of one job of a multi-node run", err=True)
    summary = summarise(job_log, running=running, record=record, report=report)
    if as_json:
        paths = {label: files.get(label, "") for label in RESULT_FILES}
        if kind_commands is not None:
            run_fields |= kind_commands.status_fields(logged_result(job_log, files)) | details[job_log.number].fields
        click.echo(json.dumps({**asdict(summary), **paths, **run_fields}))
    else:
        lines = status_lines(summary, files, current_display())
        if traits(summary.kind).has_weights:
            lines += record_lines(record, summary.job_id)
        if kind_commands is not None:
            lines += details[job_log.number].lines + kind_commands.status_lines(logged_result(job_log, files))
        click.echo("\n".join(lines))


@click.command()
@click.argument("job_id")
@job_options()
@rpc_option
@program_option
def explain(job_id: str, home: Path, name: str, as_json: bool, rpc: str, program: str | None) -> None:
    """Explain the state of JOB_ID: what it is waiting for and until when, which nodes declined and why, and
    what you can do."""
    from ...client.requester.explanation import explain as explain_job
    from ...ledger.client.endpoint import check_url

    job_index, (job_log,) = updated_job_index(
        home, name, given_rpc(rpc), program, lambda index: [index.find(job_id)], caller_reads_chain=True
    )
    running = job_index.running(job_log)
    if job_index.chain_problem and job_index.rpc:
        check_url(job_index.rpc)  # A malformed --rpc is an error, and not an outage.
    report = read_reports(job_index, [job_log], program).get(job_log.number)
    now_ms = now_unix_ms()
    shows_prices = as_json or current_display().shows_prices
    explanation = explain_job(
        job_log,
        now_ms,
        running=running,
        chain_problem=job_index.chain_problem,
        report=report,
        shows_prices=shows_prices,
    )
    print_explanation(job_log, explanation, now_ms, as_json=as_json)


def print_explanation(job_log: JobLog, explanation: Explanation, now_ms: int, *, as_json: bool) -> None:
    from .text import explanation_json, explanation_lines

    if as_json:
        click.echo(json.dumps(explanation_json(job_log.name, explanation)))
    else:
        click.echo("\n".join(explanation_lines(job_log.name, explanation, now_ms, current_display())))


@click.command()
@click.argument("job_id")
@job_options()
def trace(job_id: str, home: Path, name: str, as_json: bool) -> None:
    """Show the timeline of JOB_ID: each state change with its cause, and the duration of each phase."""
    from ...client.requester.job_index import open_job_index
    from ...client.requester.summary import parts, phase_spans

    with open_job_index(home, name) as job_index:
        job_log = job_index.find(job_id)
        now_ms = now_unix_ms() if job_index.running(job_log) else job_log.last_ms
    print_trace(job_log, phase_spans(job_log, now_ms), parts(job_log, now_ms), as_json=as_json)


def print_trace(job_log: JobLog, phases: list[PhaseSpan], job_parts: list[JobPart], *, as_json: bool) -> None:
    from .text import show_trace, trace_json, wide_console

    if as_json:
        click.echo(json.dumps(trace_json(job_log, phases, job_parts)))
        return
    show_trace(wide_console(), job_log, phases, job_parts)
    if job_log.damaged:
        click.echo(f"{job_log.damaged} records of this job cannot be read, so this report is incomplete", err=True)

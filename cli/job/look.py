"""The commands that inspect a buyer's jobs: `cyxnode job status`, `explain` and `trace`.

They read a copy of the journal, so they work while `submit` is running. Commands that show costs first update open
contracts from the chain.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from ...client.record.states import JobState
from ...common.extensions import part_for_kind
from ...protocol.errors import LocalError
from ...protocol.job_kinds import traits
from ..options.display import current_display
from ..options.settings import Command, home_option, name_option, program_option, rpc_option
from .accounts import endpoint_options, given_rpc, updated_job_index
from .detached import asking_account, read_reports
from .extension import KindCommands
from .reading import ShownJob, read_jobs

if TYPE_CHECKING:
    from ...client.requester.explanation import Explanation
    from ...client.requester.job_index import JobIndex
    from ...client.requester.summary import JobPart, PhaseSpan
    from ...scheduler.buyer.log.job_log import JobLog


def job_options(help_json: str = "Print one JSON object.") -> Callable[[Command], Command]:
    """Return a decorator that adds --home, --name and --json."""

    def decorate(command: Command) -> Command:
        command = click.option("--json", "as_json", is_flag=True, help=help_json)(command)
        return home_option(name_option("requester")(command))

    return decorate


def now_unix_ms() -> int:
    return time.time_ns() // 1_000_000


@click.command()
@click.argument("job_ids", nargs=-1, required=True, metavar="JOB_ID...")
@job_options("Print one JSON object per job.")
@endpoint_options
def status(
    job_ids: tuple[str, ...], home: Path, name: str, as_json: bool, rpc: str | None, program: str | None
) -> None:
    """Show the status, result, receipt, cost and settings of jobs. JOB_ID may be a prefix, or the name of a run or of
    a sweep. A running script also shows its CPU, RAM, GPU and VRAM."""
    job_index, jobs = read_jobs(
        home, name, rpc, program, lambda index: [job for text in job_ids for job in _named_jobs(index, text)]
    )
    texts = [_status_text(job_index, job, program, as_json=as_json) for job in jobs]
    click.echo(("\n" if as_json else "\n\n").join(texts))


def _named_jobs(job_index: JobIndex, text: str) -> list[ShownJob]:
    if not job_index.sweep(text) and (job_log := job_index.lookup(text, whole_run=True)) is not None:
        record = job_index.record_of(job_log)
        if record is None or (len(record.numbers) > 1 and text not in (record.name, record.id)):
            return [ShownJob(None, [job_log])]
    return [ShownJob(record, job_index.logs_of(record)) for record in job_index.find_records([text])]


def _status_text(job_index: JobIndex, job: ShownJob, program: str | None, *, as_json: bool) -> str:
    from ...client.record.views import record_json
    from ...client.requester.job_index import RESULT_FILES, is_share
    from ...client.requester.result import logged_result
    from .record_text import record_lines
    from .text import status_lines

    summary = job.summary
    job_log = next((job_log for job_log in job.job_logs if job_log.number == summary.number), None)
    files = {} if job_log is None else job_index.results(job_log)
    record = job_index.run_record(summary.record_id) if job_log is None else job_index.record(job_log)
    try:
        fields = record_json(record)
    except LocalError as error:
        click.echo(f"warning: {error}", err=True)
        record = None
        fields = record_json(None)
    if job_log is not None and is_share(job_log):
        facts = "state, cost, weights and metrics" if job.record is None else "weights and metrics"
        click.echo(f"note: the {facts} are those of one job of a multi-node run", err=True)
    lines = status_lines(summary, files, current_display())
    if traits(summary.kind).has_weights:
        lines += record_lines(record, summary.job_id)
    if job_log is not None and job.details is not None and (commands := part_for_kind(KindCommands, job_log.kind)):
        job_result = logged_result(job_log, files)
        account = partial(asking_account, job_index.folder, job_index.rpc, program, job_log)
        may_run = summary.job_state in (JobState.RUNNING, JobState.PAUSED)  # A script runs on while the chain is off.
        facts_now = commands.live_facts(account, job_index.script(job_log), may_run=may_run)
        fields |= commands.status_fields(job_result) | job.details.fields | facts_now.fields
        lines += job.details.lines + [f"{label:13} {text}" for label, text in facts_now.rows]
        lines += commands.status_lines(job_result)
    paths = {label: files.get(label, "") for label in RESULT_FILES}
    return json.dumps({**asdict(summary), **paths, **fields}) if as_json else "\n".join(lines)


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
    show_trace(wide_console(), job_log, phases, job_parts, current_display())
    if job_log.damaged:
        click.echo(f"{job_log.damaged} records of this job cannot be read, so this report is incomplete", err=True)

"""`cyxnode job list | status | explain | trace | audit`: what became of this requester's jobs, and why.

They read a copy of the journal, so a running `submit` is not in the way. Those that show money first ask the chain
about contracts that were still open.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import trio

from ...client.json_keys import with_standard_keys
from ...client.limits import JOBS_LISTED_MAX
from ...protocol.errors import LocalError
from ..options.settings import Command, home_option, name_option, program_option, rpc_option
from .accounts import endpoint_options, given_rpc, updated_job_index

if TYPE_CHECKING:
    from ...client.requester.explanation import OnChain
    from ...scheduler.buyer.log.job_log import JobLog

JOBS_LISTED = 20


def job_options(help_json: str = "Print one JSON object.") -> Callable[[Command], Command]:
    """--home, --name and --json"""

    def decorate(command: Command) -> Command:
        command = click.option("--json", "as_json", is_flag=True, help=help_json)(command)
        return home_option(name_option("requester")(command))

    return decorate


def now_unix_ms() -> int:
    """Wall time."""
    return time.time_ns() // 1_000_000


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
    """List this buyer's jobs, newest first."""
    from ...client.requester.summary import summarise
    from .text import show_list, wide_console

    with updated_job_index(home, name, rpc, program, lambda book: book.latest(limit)) as (book, jobs):
        found = [summarise(told, running=book.running(told)) for told in jobs]
    if as_json:
        for one in found:
            click.echo(json.dumps(with_standard_keys(asdict(one))))
    elif found:
        show_list(wide_console(), found)
        if len(found) == limit:
            click.echo(f"older ones: --limit {min(JOBS_LISTED_MAX, 10 * limit)}", err=True)
    else:
        click.echo(f"{name} has submitted no job yet")


@click.command()
@click.argument("job_id")
@job_options()
@endpoint_options
def status(job_id: str, home: Path, name: str, as_json: bool, rpc: str | None, program: str | None) -> None:
    """Show a job's status, result, receipt and cost. JOB_ID may be a prefix of the id."""
    from ...client.requester.job_index import RESULT_FILES
    from ...client.requester.summary import summarise
    from .text import status_lines

    with updated_job_index(home, name, rpc, program, lambda book: [book.find(job_id)]) as (book, (told,)):
        running = book.running(told)
        files = book.results(told)
    one = summarise(told, running=running)
    if as_json:
        paths = {what: files.get(what, "") for what in RESULT_FILES}
        click.echo(json.dumps({**with_standard_keys(asdict(one)), **paths}))
    else:
        click.echo("\n".join(status_lines(one, files, unverified=told.unverified)))


@click.command()
@click.argument("job_id")
@job_options()
@rpc_option
@program_option
def explain(job_id: str, home: Path, name: str, as_json: bool, rpc: str, program: str | None) -> None:
    """Explain the state of JOB_ID: what it is waiting for and until when, which nodes declined and why, and
    what you can do."""
    from ...client.requester.explanation import explain as explained
    from .text import explanation_json, explanation_lines

    with updated_job_index(
        home, name, given_rpc(rpc), program, lambda book: [book.find(job_id)], asks_itself=True
    ) as found:
        book, (told,) = found
        running = book.running(told)
    chain = _left_to_chain(told, running, rpc, program)
    now_ms = now_unix_ms()
    if told.archived is not None:
        from ...client.legacy import jobs

        one = jobs.explain(told)
    else:
        one = explained(told, now_ms, running=running, chain=chain)
    if as_json:
        click.echo(json.dumps(explanation_json(told.name, one)))
    else:
        click.echo("\n".join(explanation_lines(told.name, one, now_ms)))


def _left_to_chain(told: JobLog, running: bool, rpc: str, program: str | None) -> OnChain | None:
    """Of a job whose `submit` is gone before its end, what the chain says."""
    from ...client.requester.job_index import ask_chain

    return None if told.ended or running else trio.run(ask_chain, rpc, program, told)


@click.command()
@click.argument("job_id")
@job_options()
def trace(job_id: str, home: Path, name: str, as_json: bool) -> None:
    """Show the timeline of JOB_ID: each state change with its cause, and the duration of each phase."""
    from ...client.requester.job_index import open_job_index
    from ...client.requester.summary import parts, phase_spans
    from .text import show_trace, trace_json, wide_console

    with open_job_index(home, name) as book:
        told = book.find(job_id)
        now_ms = now_unix_ms() if book.running(told) else told.last_ms
    steps = phase_spans(told, now_ms)
    way = parts(told, now_ms)
    if told.archived is not None:
        from ...client.legacy import jobs

        told, steps, way = jobs.trace(told)
    if as_json:
        click.echo(json.dumps(trace_json(told, steps, way)))
        return
    show_trace(wide_console(), told, steps, way)
    if told.damaged:
        click.echo(f"{told.damaged} records of this job cannot be read, so this report is incomplete", err=True)


@click.command()
@click.argument("job_id", metavar="JOB_ID|RECEIPT")
@job_options()
def audit(job_id: str, home: Path, name: str, as_json: bool) -> None:
    """Recompute a job's auction from its signed bids. Give the JOB_ID of one of your jobs, or a RECEIPT file."""
    from ...client.requester.job_index import open_job_index
    from ...protocol.evidence.receipt import NEWEST, is_version_1, load_receipt, open_receipt, verify_receipt
    from .receipt import read_receipt
    from .text import audit_json, show_audit, wide_console

    if Path(job_id).is_file():
        loaded = load_receipt(read_receipt(Path(job_id)))
        verify_receipt(loaded)
        if is_version_1(loaded):
            from ...client.legacy import receipts

            return _show_first_release_audit(receipts.audit(loaded), as_json)
        one = open_receipt(loaded).award
    else:
        with open_job_index(home, name) as book:
            told = book.find(job_id)
        if told.archived is not None:
            from ...client.legacy import jobs

            return _show_first_release_audit(jobs.audit(told), as_json)
        if "award" not in told.evidence:
            text = f"the journal has no award of this job, which is {told.phase.value}"
            raise LocalError(text, field="job_id", fix=f"cyxnode job explain {told.name}")
        award = told.evidence["award"]
        named = told.jobs[-1]
        one = NEWEST.rules_of(award).audit(award, named.genesis, named.program)
    if as_json:
        click.echo(json.dumps(audit_json(one)))
    else:
        show_audit(wide_console(), one)


def _show_first_release_audit(audited: dict[str, Any], as_json: bool) -> None:
    from ...client.legacy.jobs import audit_lines

    click.echo(json.dumps(audited) if as_json else "\n".join(audit_lines(audited)))

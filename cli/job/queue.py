"""`cyxnode queue`: whose job runs on which provider, who is next, and when."""

from __future__ import annotations

import json
from contextlib import AsyncExitStack, suppress
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING

import click
import trio

from ...client.limits import CHAIN_SURVEY_TIMEOUT_S, ID_SHOWN
from ...common.garbage import collecting_rarely
from ...common.text import SILENCE_CAUSES, aligned, plain
from ...protocol.errors import CyxError, LocalError, TransientError
from ...protocol.job_kinds import traits
from ...protocol.units import parse_id
from .look import job_options

if TYPE_CHECKING:
    from ...client.network.invite import Invite
    from ...client.requester.queue import NetworkQueue, ProviderQueue, QueuedJob

NO_QUEUE = "This network has no member list, and therefore no queue. `cyxnode job list` shows your own jobs."


@click.command()
@job_options()
@collecting_rarely()
def queue(home: Path, name: str, as_json: bool) -> int:
    """Show whose job runs on each provider of your network, who is next, and when. Times are estimates, in local
    time. The exit code is 4 if the chain or all members cannot be reached."""
    from ...client.network.membership import joined_invite
    from ...client.requester.job_index import open_job_index
    from ...client.requester.queue import with_own_jobs

    if (invite := joined_invite(home)) is None:
        fix = "run `cyxnode network join INVITE`, or see your own jobs with `cyxnode job list`"
        raise LocalError("this home is a member of no network, so it has no queue", field="network", fix=fix)
    with open_job_index(home, name) as job_index:
        network_queue = with_own_jobs(trio.run(_observe, home, invite), job_index)
    click.echo(json.dumps(asdict(network_queue)) if as_json else "\n".join(queue_lines(network_queue)))
    return TransientError.exit_code if network_queue.problems else 0


async def _observe(home: Path, invite: Invite) -> NetworkQueue:
    from ...client.account import find_account
    from ...client.network.membership import current_view
    from ...client.network.observer import open_observer
    from ...client.profile import program_id
    from ...client.requester.queue import read_queue
    from ...client.seeds import SeedSources, seeds
    from ...ledger.client.http import open_http_rpc
    from ...ledger.client.ledger import LedgerClient
    from ...protocol.envelope.identity import KeyPair

    program = program_id(invite.program)
    rpc = find_account(home=home).profile.rpc
    async with AsyncExitStack() as stack:
        ledger = None
        with trio.move_on_after(CHAIN_SURVEY_TIMEOUT_S), suppress(CyxError):  # `read_queue` reports a missing chain.
            ledger = LedgerClient(await stack.enter_async_context(open_http_rpc(rpc)), KeyPair.generate(), program)
        bootstrap = seeds(home, SeedSources(current_view(home, invite).bootstrap))
        async with open_observer(home, parse_id(invite.genesis, field="genesis"), program) as presence:
            return await read_queue(presence, home, bootstrap, ledger)


def queue_lines(network_queue: NetworkQueue) -> list[str]:
    """Format the queues of all providers, with their jobs in aligned columns."""
    if not network_queue.has_queue:
        return [NO_QUEUE]
    providers = network_queue.providers
    rows = [_job_row(job) for provider in providers for job in provider.jobs]
    job_lines = iter(aligned(rows) if rows else ())
    lines = [f"! {problem}" for problem in network_queue.problems]
    for provider in providers:
        lines += ["", _heading(provider), *(f"  {next(job_lines)}" for _ in provider.jobs)]
    if advice := _advice(network_queue):
        lines += ["", advice]
    return [plain(line) for line in (lines if network_queue.problems else lines[1:])]


def _heading(provider: ProviderQueue) -> str:
    title = "/".join(dict.fromkeys(filter(None, [provider.member, provider.name]))) or "node"
    facts = ", ".join(filter(None, [provider.node[:8], provider.hardware]))
    state = "does not answer" if provider.state == "offline" else provider.state
    return f"{title} ({facts}): {state}" + (f", {provider.detail}" if provider.detail else "")


def _job_row(job: QueuedJob) -> tuple[str, ...]:
    slots = f"on {', '.join(job.slots)}" if job.slots else ""
    return (
        f"{job.member} (you)" if job.own else job.member,
        job.job_id[:ID_SHOWN],
        (plain(job.name) or job.kind) + " (not verified)" * traits(job.kind).counts_seconds,
        job.activity.state,
        ", ".join(filter(None, [job.activity.detail, slots])),
    )


def _advice(network_queue: NetworkQueue) -> str:
    states = {provider.state for provider in network_queue.providers}
    if network_queue.problems:
        return "Queued jobs are kept meanwhile. `cyxnode network status` says what is down."
    if not states:
        return "No provider has joined yet. Start one with `cyxnode up`."
    if "offline" in states:
        return f"A provider that does not answer keeps its queue: {SILENCE_CAUSES}. `cyxnode job list` has your jobs."
    if "unknown" in states or any(provider.jobs for provider in network_queue.providers):
        return ""
    return "No job is running or queued. Add one with `cyxnode finetune … --detach` or `cyxnode submit … --detach`."

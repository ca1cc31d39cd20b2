"""Collects the queues of a network's providers: whose job runs where, who is next, and when."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal

import trio

from ...common.text import clock_text, plain, plain_name
from ...protocol.errors import CyxError, PeerUnreachable, RemoteError, TransientError
from ...protocol.messages.queue import QueueEntry, QueueList, QueueRequest
from ...protocol.ports.ledger import Ledger
from ...protocol.units import JobId, NodeId, base58, parse_id
from ...scheduler.buyer.log.job_log import number_of
from ...scheduler.peers.service import PresenceService
from ...scheduler.wire.protocols import QUEUE
from ...scheduler.wire.supervision import plain_nursery
from ...scheduler.wire.wire import Wire
from ..limits import CHAIN_SURVEY_TIMEOUT_S, QUEUE_TIMEOUT_S, SLOWNESS_MAX, USUAL_ROUND_TRIP_S
from ..network.outage import peers_met
from ..network.roster import KnownMember, load_roster, remember
from ..network.survey import heard_members, read_jurors, survey_peers
from ..record.activity import JobActivity, entry_activity, forecast_text, local_forecast, with_detail
from .job_index import JobIndex


@dataclass(frozen=True, slots=True)
class QueuedJob:
    """A job that a provider has taken and not yet finished."""

    job_id: str
    member: str
    """The buyer's name on the member list, or the beginning of its key if it has none."""
    kind: str
    activity: JobActivity
    slots: tuple[str, ...] = ()
    """The devices on which it runs."""
    own: bool = False
    """Whether you submitted it."""
    name: str = ""
    """The `run_name` of your own job. Providers and other members never learn it."""


@dataclass(frozen=True, slots=True)
class ProviderQueue:
    """One provider with its jobs. Those that wait come last, in their expected order."""

    node: str
    member: str
    """The owner's name on the member list, or an empty string."""
    name: str
    """The name that the node gives itself."""
    hardware: str
    state: Literal["idle", "busy", "paused", "offline", "unknown"]
    """A provider is "offline" if it does not answer, although it could have been reached."""
    detail: str = ""
    """Why it is paused, or why its jobs are not listed."""
    last_seen_ms: int = 0
    jobs: tuple[QueuedJob, ...] = ()


@dataclass(frozen=True, slots=True)
class NetworkQueue:
    """The queues of all providers, as `cyxnode queue --json` prints them."""

    at_ms: int
    has_queue: bool
    """Whether the network has a member list. Other networks have no queue."""
    providers: tuple[ProviderQueue, ...] = ()
    problems: tuple[str, ...] = ()
    """What could not be reached: the chain, or all peers."""


async def read_queue(
    presence: PresenceService, home: Path, bootstrap: Sequence[str], ledger: Ledger | None
) -> NetworkQueue:
    """Find the network's providers and ask each for its queue. `ledger` is None if the chain cannot be reached.

    Offline providers are known from the juror registry and from the home's earlier surveys.
    """
    wire = presence.wire
    if not wire.policy.queues_jobs:
        return NetworkQueue(wire.clock.unix_ms(), has_queue=False)
    jurors = dict[NodeId, int]()
    slowness = 1.0
    problems = [f"{wire.policy.chain_outage}, so no job can be submitted or paid"]
    if ledger is not None:
        with trio.move_on_after(CHAIN_SURVEY_TIMEOUT_S) as timeout, suppress(CyxError):
            slowness = await _measure_slowness(ledger)
            timeout.deadline += (slowness - 1) * CHAIN_SURVEY_TIMEOUT_S
            jurors = await read_jurors(ledger, wire.clock.unix_ms())
            problems.clear()
    roster = load_roster(home)
    members = list(roster.members if roster.genesis == wire.genesis else ())
    if problems:  # The bootstrap node usually runs beside the chain.
        members += await trio.to_thread.run_sync(peers_met, home)
    peers = await survey_peers(presence, bootstrap, members, jurors, slowness)
    if not peers.answered:
        problems.append("no member answers, so either their machines are off or this one has no connection")
    registered = [KnownMember(node=node, last_seen_ms=at_ms, staked=True) for node, at_ms in jurors.items()]
    roster = remember(home, wire.genesis, [*heard_members(presence, jurors), *registered], wire.clock.unix_ms())
    providers = await ask_providers(presence, roster.members, slowness=slowness)
    if bootstrap and len(peers.bootstrap_errors) == len(set(bootstrap)):
        providers = tuple(map(_without_relay, providers))
    return NetworkQueue(wire.clock.unix_ms(), True, providers, tuple(problems))


async def _measure_slowness(ledger: Ledger) -> float:
    """Return the factor by which this machine's line needs longer timeouts than usual."""
    began_s = trio.current_time()
    await ledger.slot()
    return min(SLOWNESS_MAX, max(1.0, (trio.current_time() - began_s) / USUAL_ROUND_TRIP_S))


def _without_relay(provider: ProviderQueue) -> ProviderQueue:
    """Describe a provider while no bootstrap node answers. Only those relay to a machine behind a router."""
    if provider.state != "offline":
        return provider
    detail = f"it is off, or behind a router and without the bootstrap node's relay; {provider.detail}"
    return replace(provider, state="unknown", detail=detail)


async def ask_providers(
    presence: PresenceService,
    members: Sequence[KnownMember],
    own_queue: Callable[[], QueueList] | None = None,
    *,
    slowness: float = 1.0,
) -> tuple[ProviderQueue, ...]:
    """Ask the workers among `members` for their queues, right after a survey. A market has none.

    A node passes its `own_queue`.
    """
    wire = presence.wire
    if not wire.policy.queues_jobs:
        return ()
    providers = []

    async def ask(member: KnownMember) -> None:
        node = NodeId(member.node)
        provider = _offline_provider(wire, member)
        if node == wire.me and own_queue is not None:
            provider = _with_listing(provider, own_queue(), wire)
        elif node in presence.alive() or node in wire.transport.connected():
            try:
                provider = _with_listing(provider, await ask_queue(wire, node, slowness=slowness), wire)
            except TransientError as error:
                if node in wire.transport.connected():
                    provider = replace(
                        provider, state="unknown", detail=plain(f"it is connected, but does not list its jobs: {error}")
                    )
            except RemoteError as error:
                provider = replace(provider, state="unknown", detail=plain(f"it does not list its jobs: {error}"))
        providers.append(provider)

    async with plain_nursery() as nursery:
        for member in members:
            if not member.judge_only and wire.members.admits(NodeId(member.node)):
                nursery.start_soon(ask, member)
    return tuple(sorted(providers, key=lambda row: (row.state == "offline", row.member.casefold(), row.node)))


async def ask_queue(wire: Wire, node: NodeId, job: JobId | None = None, *, slowness: float = 1.0) -> QueueList:
    """Ask a node for its queue, or for one job. Raises RemoteError or TransientError."""
    timeout_s = slowness * QUEUE_TIMEOUT_S
    with trio.move_on_after(timeout_s):
        return (await wire.ask(node, QUEUE, QueueRequest(job=job), QueueList, within_s=timeout_s)).message
    raise PeerUnreachable(f"no answer within {timeout_s:.0f} s")


def with_own_jobs(queue: NetworkQueue, job_index: JobIndex) -> NetworkQueue:
    """Mark the jobs of one buyer, and add their names from its journal."""

    def marked(job: QueuedJob) -> QueuedJob:
        journal = job_index.journal
        number = 0 if journal is None else number_of(journal, JobId(parse_id(job.job_id, field="job_id")))
        if not number or (job_log := job_index.lookup(job.job_id)) is None:
            return job
        name = job_log.placed.name if job_log.placed is not None else ""
        return replace(job, own=True, name=name if job_log.jobs else name or job_log.name)

    providers = (replace(provider, jobs=tuple(map(marked, provider.jobs))) for provider in queue.providers)
    return replace(queue, providers=tuple(providers))


def _offline_provider(wire: Wire, member: KnownMember) -> ProviderQueue:
    devices = (f"{device.slots} × {device.name}" if device.slots > 1 else device.name for device in member.devices)
    return ProviderQueue(
        node=member.id,
        member=plain_name(wire.members.home_of(NodeId(member.node)) or ""),
        name=member.name,
        hardware=", ".join(devices),
        state="offline",
        detail=f"last seen at {clock_text(member.last_seen_ms, wire.clock.unix_ms())}",
        last_seen_ms=member.last_seen_ms,
    )


def _listed_activity(entry: QueueEntry, listing: QueueList, now_ms: int) -> JobActivity:
    """Describe a job without repeating in its `detail` why its whole provider is paused."""
    activity = entry_activity(entry, listing.sent_at_ms, now_ms)
    if listing.paused and entry.reason == listing.paused:
        return replace(activity, detail=with_detail(replace(activity, reason=""), now_ms).detail)
    return activity


def _with_listing(provider: ProviderQueue, listing: QueueList, wire: Wire) -> ProviderQueue:
    now_ms = wire.clock.unix_ms()
    jobs = tuple(
        QueuedJob(
            job_id=base58(entry.job),
            member=plain_name(wire.members.home_of(NodeId(entry.buyer)) or entry.home) or base58(entry.buyer)[:8],
            kind=entry.kind,
            activity=_listed_activity(entry, listing, now_ms),
            slots=tuple(map(plain_name, entry.slots)),
        )
        for entry in listing.entries
    )
    provider = replace(provider, state="busy" if jobs else "idle", detail="", last_seen_ms=now_ms, jobs=jobs)
    if not listing.paused:
        return provider
    resumption = forecast_text("resumes", local_forecast(listing.resumes_at_ms, listing.sent_at_ms, now_ms), now_ms)
    return replace(provider, state="paused", detail=", ".join(filter(None, [plain(listing.paused), resumption])))

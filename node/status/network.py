"""Watches the network of a home, for the dashboard and `cyxnode network status`.

A node or a gateway lends its own connections. Any other process joins as an observer with a temporary key, so a buyer
needs no node. Chain, bootstrap node and members are asked independently, since each of them may be down.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

import structlog
import trio

from ...client.config import load_config
from ...client.network.admission import NotAMember
from ...client.network.membership import joined_invite
from ...client.network.observer import open_observer
from ...client.network.outage import peers_met
from ...client.network.roster import KnownMember, load_roster, remember
from ...client.network.survey import PeerSurvey, heard_members, read_contracts, read_jurors, survey_peers
from ...client.profile import DEFAULT_RPC, program_id
from ...client.requester.queue import ProviderQueue, ask_providers
from ...client.seeds import SeedSources, seeds
from ...client.world import SystemClock
from ...ledger.client.http import open_http_rpc
from ...ledger.client.ledger import LedgerClient
from ...ledger.client.replacement import check_genesis
from ...protocol.contract.accounts import Contract
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import CyxError, LocalError, NetworkReplaced
from ...protocol.limits.shared import DEAD_AFTER_MS
from ...protocol.messages.queue import QueueList
from ...protocol.ports.ledger import Ledger
from ...protocol.ports.machine import Clock
from ...protocol.units import JobId, NodeId, base58, parse_id
from ...scheduler.peers.service import PresenceService
from ...scheduler.wire.network_time import CLOCK_FIX
from ...scheduler.wire.wire import Wire
from .diagnosis import OTHER_NETWORK
from .earnings import run_in_thread
from .limits import (
    CHAIN_TIMEOUT_S,
    JURORS_FRESH_S,
    OPEN_JOBS_READ_MAX,
    ROSTER_INTERVAL_S,
    ROSTER_SAVE_S,
    SURVEY_FRESH_S,
    SURVEY_INTERVAL_S,
    WATCH_LINGER_S,
)
from .members import member_rows, waiting_job, with_activity
from .releases import incompatibility, release_warnings, with_releases
from .status import Diagnosis, JobRow, MemberRow, NetworkStatus

RESTART = "If it is a private network, its founder opens the studio again, or runs `cyxnode network run`."
NO_NETWORK = Diagnosis(
    "no_network", "No network is known.", "Join one with `cyxnode network join INVITE`, or give --bootstrap ADDRESS."
)

log = structlog.get_logger()


@dataclass(slots=True)
class NetworkWatcher:
    """Surveys a home's network and keeps the latest result.

    `rpc`, `program` and `bootstrap` override the home's settings. `presence` and `ledger` are this process's own
    services, if it has them.
    """

    home: Path
    rpc: str | None = field(default=None, repr=False)
    program: str | None = None
    bootstrap: SeedSources = SeedSources()  # noqa: RUF009 - frozen
    presence: PresenceService | None = None
    ledger: Ledger | None = None
    last_rpc: str = field(default="", repr=False)  # an identity's last endpoint, for a home without settings
    own_addresses: tuple[str, ...] = ()  # addresses of the home's running nodes, if it has no bootstrap node
    own_queue: Callable[[], QueueList] | None = None  # the queue of this process's node, which cannot dial itself
    _queues: tuple[ProviderQueue, ...] = ()
    _jobs: Sequence[JobRow] = ()
    _name: str = ""
    _is_open: bool = False
    _is_replaced: bool = False
    _members: tuple[MemberRow, ...] = ()
    _problems: tuple[Diagnosis, ...] = ()
    _warnings: tuple[Diagnosis, ...] = ()
    _contracts: dict[JobId, Contract] = field(default_factory=dict)
    _jurors: dict[NodeId, int] = field(default_factory=dict)
    _genesis: bytes = b""
    _observer: PresenceService | None = None
    _checked_at_ms: int | None = None
    _checked_s: float = -math.inf
    _jurors_read_s: float = -math.inf
    _requested_s: float = -math.inf
    _is_watching: bool = False

    def status(self, open_jobs: Sequence[JobRow]) -> NetworkStatus:
        """Return the result of the last survey, without waiting."""
        self._jobs = open_jobs
        members = {member.node: member for member in self._members}
        contracts = {base58(job): contract for job, contract in self._contracts.items()}
        return NetworkStatus(
            name=self._name,
            checked_at_ms=self._checked_at_ms,
            problems=self._problems,
            warnings=self._warnings,
            members=self._members,
            jobs=tuple(waiting_job(job, contracts.get(job.job_id), members) for job in self.with_activities(open_jobs)),
            queues=self._queues if self._members else (),
        )

    def with_activities(self, jobs: Sequence[JobRow]) -> tuple[JobRow, ...]:
        """Return the rows with what the last survey has found out about their jobs."""
        contracts = {base58(job): contract for job, contract in self._contracts.items()}
        return tuple(with_activity(job, contracts.get(job.job_id), self._queues) for job in jobs)

    @property
    def is_fresh(self) -> bool:
        return trio.current_time() - self._checked_s < SURVEY_FRESH_S

    def keep_watching(self, nursery: trio.Nursery) -> None:
        """Survey the network in the background until WATCH_LINGER_S after the last call."""
        self._requested_s = trio.current_time()
        if not self._is_watching:
            self._is_watching = True
            nursery.start_soon(self._watch)

    async def survey_once(self) -> None:
        async with self._observing() as stack:
            await self._survey(stack)

    @asynccontextmanager
    async def _observing(self) -> AsyncIterator[AsyncExitStack]:
        """Hold the observer's transport, and report it as the only problem if the network refuses this home."""
        try:
            async with AsyncExitStack() as stack:
                yield stack
        except NotAMember as error:
            self._publish((), [Diagnosis("membership", f"No access: {error.message}.", f"To get access, {error.fix}.")])

    async def record_members(self) -> None:
        """Save the members that a running node hears from when they change, without sending anything.

        The home then knows when a member went missing, even if no dashboard was open.
        """
        assert self.presence is not None, "only a node hears members without asking"
        genesis = self.presence.wire.genesis
        members = list[KnownMember]()
        due_s = -math.inf
        try:
            while True:
                await trio.sleep(ROSTER_INTERVAL_S)
                previous_members = members  # They hold the last sighting of a member that has gone since.
                members = list(heard_members(self.presence, self.presence.state.staked))
                if _identities(members) != _identities(previous_members) or trio.current_time() >= due_s:
                    due_s = trio.current_time() + ROSTER_SAVE_S
                    await run_in_thread(remember, self.home, genesis, previous_members + members, self._clock.unix_ms())
        finally:
            if members:
                remember(self.home, genesis, members, self._clock.unix_ms())

    async def _watch(self) -> None:
        try:
            async with self._observing() as stack:
                while trio.current_time() < self._requested_s + WATCH_LINGER_S:
                    await self._survey(stack)
                    await trio.sleep(SURVEY_INTERVAL_S)
                return
            await trio.sleep(SURVEY_INTERVAL_S)  # A refused home asks no more often than a member.
        except Exception:
            log.exception("the dashboard failed to survey the network")  # this must not end a node or a gateway
            await trio.sleep(WATCH_LINGER_S)
        finally:
            self._is_watching = False

    @property
    def _clock(self) -> Clock:
        return SystemClock() if self.presence is None else self.presence.wire.clock

    async def _survey(self, stack: AsyncExitStack) -> None:
        try:
            rpc, program, bootstrap, invited_genesis = await run_in_thread(self._settings)
        except CyxError as error:
            return self._publish((), [Diagnosis("settings", f"The network's settings cannot be used: {error}")])
        roster = await run_in_thread(load_roster, self.home)
        if not (rpc or bootstrap or roster.members or self.ledger):
            return self._publish((), [NO_NETWORK])
        problems = list[Diagnosis]()
        cause = await self._read_chain(rpc or DEFAULT_RPC, program)
        if self._is_replaced:
            problems += OTHER_NETWORK, Diagnosis("chain", f"No job can start or be paid: {cause}.")
            self._problems = tuple(problems)
        elif cause:
            text = f"The chain is down or unreachable, so no job can start or be paid: {cause}."
            problems.append(Diagnosis("chain", text, f"{RESTART} Otherwise run `cyxnode doctor`."))
            self._problems = (
                *problems,
                *(problem for problem in self._problems if problem.code not in ("chain", OTHER_NETWORK.code)),
            )
        genesis = self.presence.wire.genesis if self.presence else self._genesis or invited_genesis or roster.genesis
        if not genesis:  # without it no peer accepts a request
            return self._publish((), problems)
        presence = self.presence or await self._observe(stack, genesis, program)
        members = roster.members if roster.genesis == genesis else ()
        if cause and not members:
            members = tuple(await trio.to_thread.run_sync(peers_met, self.home))
        peers = await survey_peers(presence, bootstrap or self.own_addresses, members, self._jurors)
        versions = {base58(node): version for node, version in presence.exchange.other_versions().items()}
        rows = with_releases(await self._rows(presence, peers), versions)
        if not cause and presence.wire.read_chain_time is None and presence.wire.time.problems():
            await self._compare_clocks(presence.wire, rpc or DEFAULT_RPC, program)
        clock_warnings = [
            Diagnosis("clock", _sentence(problem), _sentence(CLOCK_FIX)) for problem in presence.wire.time.problems()
        ]
        warnings = *release_warnings(rows, versions), *clock_warnings
        # An open network needs no particular bootstrap node, and nobody can restart that of a replaced one.
        if not (self._is_replaced or (self._is_open and peers.answered)):
            problems += _peer_problems(peers, bootstrap)
        self._publish(rows, problems, warnings)

    async def _compare_clocks(self, wire: Wire, url: str, program: bytes) -> None:
        """Let the chain decide whose clock is wrong. An observer has no connection to it of its own."""
        with suppress(CyxError), trio.move_on_after(CHAIN_TIMEOUT_S):
            async with self._open_ledger(url, program) as ledger:
                wire.time.compare(await ledger.unix_ms(), may_correct=wire.members.has_list)

    def _publish(
        self, members: tuple[MemberRow, ...], problems: Sequence[Diagnosis], warnings: tuple[Diagnosis, ...] = ()
    ) -> None:
        self._members = members
        self._warnings = warnings
        self._problems = tuple(problems)
        self._checked_at_ms = self._clock.unix_ms()
        self._checked_s = trio.current_time()

    def _settings(self) -> tuple[str, bytes, tuple[str, ...], bytes]:
        """Read the RPC URL, program id, bootstrap addresses and invited genesis hash from disk.

        They are read for each survey, since the home may join a network while its dashboard runs.
        """
        config = load_config(self.home)
        invite = joined_invite(self.home)
        genesis = parse_id(invite.genesis, field="genesis") if invite else b""
        self._name = invite.name if invite else ""
        self._is_open = invite is not None and invite.open
        rpc = self.rpc or config.get(["submit"], "rpc") or self.last_rpc
        program = program_id(self.program or config.get([], "program"))
        if self.presence is not None:
            return rpc, program, self.presence.bootstrap, genesis
        sources = self.bootstrap
        configured = config.get([], "bootstrap") or ()
        if sources == SeedSources():
            sources = SeedSources(tuple(configured.split() if isinstance(configured, str) else configured))
        return rpc, program, seeds(self.home, sources), genesis

    async def _read_chain(self, url: str, program: bytes) -> str:
        """Read the jurors and the open jobs' contracts. Return the error message, or '' on success."""
        job_ids = [job.job_id for job in self._jobs if not job.job_id.startswith("draft-")][:OPEN_JOBS_READ_MAX]
        self._is_replaced = False
        with trio.move_on_after(CHAIN_TIMEOUT_S) as scope:
            try:
                async with self._open_ledger(url, program) as ledger:
                    genesis = await ledger.genesis()
                    check_genesis(url, genesis)
                    scope.deadline += SURVEY_FRESH_S / 2  # the chain is up, but a rate limit may slow the rest
                    if genesis != self._genesis or trio.current_time() >= self._jurors_read_s + JURORS_FRESH_S:
                        self._jurors = await read_jurors(ledger, self._clock.unix_ms())
                        self._genesis = genesis
                        self._jurors_read_s = trio.current_time()
                    jobs = [JobId(parse_id(job, field="job_id")) for job in job_ids]
                    self._contracts = await read_contracts(ledger, jobs)
                return ""
            except NetworkReplaced as error:
                self._is_replaced = True
                return error.cause
            except CyxError as error:
                return error.message if isinstance(error, LocalError) else str(error)
        return f"no answer within {CHAIN_TIMEOUT_S:.0f} s"

    @asynccontextmanager
    async def _open_ledger(self, url: str, program: bytes) -> AsyncIterator[Ledger]:
        if self.ledger is not None:
            yield self.ledger
            return
        async with open_http_rpc(url) as rpc:
            yield LedgerClient(rpc, KeyPair.generate(), program)

    async def _observe(self, stack: AsyncExitStack, genesis: bytes, program: bytes) -> PresenceService:
        """Return an observer with a temporary key, which stays connected between surveys until `stack` closes."""
        if self._observer is None or self._observer.wire.genesis != genesis:
            await stack.aclose()
            self._observer = await stack.enter_async_context(open_observer(self.home, genesis, program))
            stack.callback(setattr, self, "_observer", None)
        self._observer.state.staked = frozenset(self._jurors)
        self._observer.state.pass_time(self._observer.wire.clock.monotonic_ms())
        return self._observer

    async def _rows(self, presence: PresenceService, peers: PeerSurvey) -> tuple[MemberRow, ...]:
        seen_members = list(heard_members(presence, self._jurors))
        now_ms = self._clock.unix_ms()
        online = {member.node for member in seen_members if now_ms - member.last_seen_ms < DEAD_AFTER_MS}
        registered = [KnownMember(node=node, last_seen_ms=at_ms, staked=True) for node, at_ms in self._jurors.items()]
        roster = await run_in_thread(remember, self.home, presence.wire.genesis, [*seen_members, *registered], now_ms)
        # In a large network a node hears only its own gossip shard.
        members = [member for member in roster.members if presence.cell.holds(NodeId(member.node))]
        # If the chain has not been read, fall back on the members last known to have stake.
        jurors = self._jurors.keys() if self._genesis else {member.node for member in members if member.staked}
        self._queues = await ask_providers(presence, members, self.own_queue)
        return member_rows(members, online, jurors, is_connected=peers.answered)


def _identities(members: Sequence[KnownMember]) -> set[object]:
    return {(member.node, member.name, member.addresses, member.staked, member.release) for member in members}


def _sentence(text: str) -> str:
    return f"{text[0].upper()}{text[1:]}."


def _peer_problems(peers: PeerSurvey, bootstrap: Sequence[str]) -> list[Diagnosis]:
    if not bootstrap:
        return [] if peers.answered else [NO_NETWORK]
    if any(address not in peers.bootstrap_errors for address in bootstrap):
        return []
    if peers.bootstrap_versions:
        return [incompatibility("The network's bootstrap node", max(peers.bootstrap_versions.values()))]
    effect = "Members that know each other still work" if peers.answered else "No member answers either"
    endpoint = bootstrap[0].split("/p2p/")[0]
    text = f"The bootstrap node at {endpoint} is down or unreachable: {peers.bootstrap_errors[bootstrap[0]]}. {effect}."
    return [Diagnosis("bootstrap", text, RESTART)]

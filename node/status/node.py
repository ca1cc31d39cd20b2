"""Runs inside a node: keeps its earnings record up to date, and reports what only the running node knows."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Literal

import structlog
import trio

from ... import __version__
from ...ledger.client.endpoint import is_own_validator
from ...protocol.contract.draw import capable_jurors
from ...protocol.errors import CyxError, LocalError
from ...protocol.messages.deal import Progress
from ...protocol.units import JobId, NodeId, base58
from ...scheduler.contract.events import JobEvent, Paid, Reached
from ...scheduler.contract.watcher import NO_JOB
from ...scheduler.node import Node
from ...scheduler.wire.supervision import contained, plain_nursery, supervised
from .diagnosis import NodeFacts, OtherJurors, RuleHealth, diagnose
from .earnings import EarningsSync, now_ms, run_in_thread
from .limits import (
    CHAIN_SILENT_S,
    FULL_SYNC_INTERVAL_S,
    IDLE_AFTER_S,
    IDLE_AFTER_START_S,
    IDLE_FULL_SYNC_INTERVAL_S,
    IDLE_SYNC_INTERVAL_S,
    KEPT_RESULTS_SHOWN,
    LOCAL_SYNC_INTERVAL_S,
    SAMPLE_S,
    SAMPLES_KEPT,
    SAVE_INTERVAL_S,
    SYNC_INTERVAL_S,
    WATCHED_SYNC_INTERVAL_S,
    WATCHED_SYNC_WAIT_S,
)
from .slots import slot_rows
from .status import Balances, Diagnosis, Earnings, KeptResultRow, KeptResultsReport, NodeReport, SlotRow
from .worked import WorkedJobs

if TYPE_CHECKING:
    from trio_typing import TaskStatus

log = structlog.get_logger()


async def registered_jurors(node: Node) -> set[NodeId] | None:
    """Return the other jurors of the node's first pool, or None if the chain does not answer promptly."""
    with trio.move_on_after(WATCHED_SYNC_WAIT_S), suppress(CyxError):
        slot = await node.party.ledger.slot()
        registry = await node.party.ledger.roll(node.compute.pools[0])
        return capable_jurors(registry, slot + 1, 1, node.party.me)
    return None


def kept_results_report(node: Node) -> KeptResultsReport:
    results = node.kept_results.results()
    rows = tuple(
        KeptResultRow(
            job_id=base58(result.job),
            buyer=base58(result.buyer),
            home=node.party.wire.members.home_of(result.buyer) or "",
            size_bytes=result.size_bytes,
        )
        for result in results[:KEPT_RESULTS_SHOWN]
    )
    return KeptResultsReport(len(results), sum(result.size_bytes for result in results), rows)


def _node_state(*, working: bool, paused: bool, judging: bool) -> Literal["working", "idle", "paused", "judging"]:
    if working:
        return "working"
    if paused:
        return "paused"
    return "judging" if judging else "idle"


@dataclass(slots=True)
class NodeObserver:
    """Tracks the earnings, jobs and slots of a running node, whose identity is called `name`.

    A failure here never stops the node; it is reported as a finding.
    """

    node: Node
    sync: EarningsSync
    name: str
    rpc: str = field(default="", repr=False)  # recorded so that others can read the chain while the node is down
    rule_health: Callable[[], RuleHealth] | None = None  # None without a price rule
    earnings: Earnings | None = None  # as last read from the record
    synced: trio.Event = field(default_factory=trio.Event)  # is set, and replaced, after each reading of the chain
    shortage_reported: trio.Event = field(default_factory=trio.Event)  # The owner was told that jurors are missing.
    _balances: Balances | None = None
    _error: CyxError | None = None
    _started_at_ms: int = field(default_factory=now_ms)
    _synced_s: float = -math.inf
    _idle_from_s: float = -math.inf
    _tasks_started: int = 0
    _syncing_since_s: float = math.inf
    _jurors: set[NodeId] | None = None
    _jurors_read_s: float = -math.inf
    _wake: trio.Event = field(default_factory=trio.Event)
    _history: dict[str, deque[float]] = field(default_factory=dict)
    _jobs: WorkedJobs = field(init=False)

    def __post_init__(self) -> None:
        self._jobs = WorkedJobs(self.node)

    async def run(self, *, task_status: TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Observe the node until cancelled. The task counts as started once `earnings` is loaded from the record."""
        chain = self.node.chain
        previous_handler = chain.emit
        changed = trio.Event()

        def on_event(job: JobId, event: JobEvent | Progress) -> None:
            previous_handler(job, event)
            contained(self._jobs.on_event, job, event)
            changed.set()
            if isinstance(event, Paid) or (isinstance(event, Reached) and event.stage == "claim paid"):
                self._wake.set()

        chain.emit = on_event
        try:
            await self._load()
            task_status.started()
            async with plain_nursery() as nursery:
                nursery.start_soon(self._follow_chain)
                nursery.start_soon(supervised, NO_JOB, self._sample_slots)
                while True:
                    await changed.wait()
                    changed = trio.Event()
                    await supervised(NO_JOB, self._save)
                    await trio.sleep(SAVE_INTERVAL_S)
        finally:
            chain.emit = previous_handler
            with trio.CancelScope(deadline=trio.current_time() + SAVE_INTERVAL_S, shield=True):
                await self._save()

    async def refresh(self) -> None:
        """Prepare for a report: save the jobs' progress, and briefly wait for a chain read if one is due."""
        local = not self.rpc or is_own_validator(self.rpc)
        interval_s = LOCAL_SYNC_INTERVAL_S if local else WATCHED_SYNC_INTERVAL_S
        synced = self.synced
        is_due = trio.current_time() >= self._synced_s + interval_s
        if is_due:
            self._wake.set()
        with trio.move_on_after(WATCHED_SYNC_WAIT_S):
            await supervised(NO_JOB, self._save)
            await self.read_jurors()
            if is_due:
                await synced.wait()

    async def read_jurors(self) -> None:
        """Update the registered jurors for `findings`, unless they were read recently or none are needed."""
        if self.node.settings.judges_least and trio.current_time() >= self._jurors_read_s + WATCHED_SYNC_INTERVAL_S:
            self._jurors_read_s = trio.current_time()
            if (jurors := await registered_jurors(self.node)) is not None:
                self._jurors = jurors

    async def slots(self) -> list[SlotRow]:
        return await run_in_thread(slot_rows, self.node.offers.slot_status())

    async def report(self) -> NodeReport:
        await self.refresh()
        node = self.node
        slots = await self.slots()
        judging = node.duties().juries
        paused = bool(slots) and all(slot.paused for slot in slots)
        return NodeReport(
            node=base58(node.party.me),
            state=_node_state(working=node.leaser.busy, paused=paused, judging=bool(judging)),
            version=__version__,
            started_at_ms=self._started_at_ms,
            peers=len(node.party.wire.transport.connected()),
            addresses=node.party.wire.transport.addresses(),
            rate_micro_cyx_per_s=node.settings.rate_micro_per_s,
            slots=tuple(slots),
            utilization_history={name: tuple(samples) for name, samples in self._history.items()},
            history_step_s=SAMPLE_S,
            open_jobs=tuple(base58(job) for job in node.worker.runs),
            contracts=self._jobs.open_contracts(),
            kept_results=kept_results_report(node),
            judging=judging,
            bids=dict(node.bidder.bid_log.counts),
            findings=self.findings(slots),
        )

    def findings(self, slots: Sequence[SlotRow]) -> tuple[Diagnosis, ...]:
        node = self.node
        error = self._error
        jurors = None
        if self._jurors is not None:
            jurors = OtherJurors(len(self._jurors), sum(node.quoter.is_live(juror, 0) for juror in self._jurors))
        chain_error = "" if error is None or isinstance(error, LocalError) else str(error)
        silent_s = trio.current_time() - self._syncing_since_s
        if silent_s > CHAIN_SILENT_S:  # the client is still retrying
            chain_error = chain_error or f"no answer for {silent_s:.0f} s"
        facts = NodeFacts(
            name=self.name,
            now_ms=node.party.wire.clock.unix_ms(),
            started_at_ms=self._started_at_ms,
            sells=node.settings.provider,
            serves_models=bool(node.compute.offers()),
            has_free_slot=any(not slot.jobs for slot in slots),
            working=node.leaser.busy,
            paused=[(slot.id, slot.paused) for slot in slots if slot.paused],
            awaiting_rules=node.offers.slots_awaiting_rules(),
            all_paused=all(slot.paused for slot in slots),
            peers=len(node.party.wire.transport.connected()),
            partition=node.presence.split.alarm,
            chain_error=chain_error,
            is_network_replaced=node.party.policy.is_replaced(),
            balances=self._balances,
            rate_micro_cyx_per_s=node.settings.rate_micro_per_s,
            outcomes=list(node.bidder.bid_log.latest.values()),
            ranks_by_price=node.party.policy.ranks_by_price,
            min_jurors=node.settings.judges_least,
            jurors=jurors,
            juror_refusal=next(iter(node.registrar.refusals.values()), ""),
            price_rule=None if self.rule_health is None else self.rule_health(),
        )
        if isinstance(error, LocalError):
            return *diagnose(facts), Diagnosis("record", f"Earnings are not being recorded: {error}")
        return diagnose(facts)

    async def _load(self) -> None:
        try:
            await run_in_thread(
                self.sync.record.update, await self.sync.account(), now_ms(), is_node=True, rpc=self.rpc
            )
            self.earnings = await self.sync.earnings()
        except CyxError as error:
            self._error = error

    async def _follow_chain(self) -> None:
        self._idle_from_s = trio.current_time() + IDLE_AFTER_START_S
        while True:
            self._wake = trio.Event()
            if self._synced_s > -math.inf:  # the first reading may have a long history to go through
                self._syncing_since_s = trio.current_time()
            try:
                if self.earnings is None or not self.sync.record.path.exists():
                    await self._load()
                await self.sync.update(IDLE_FULL_SYNC_INTERVAL_S if self._is_idle() else FULL_SYNC_INTERVAL_S)
                earnings = await self.sync.earnings()
                account = await run_in_thread(self.sync.record.latest)
                self.earnings = earnings
                self._balances = account.state.balances if account is not None else None
                self._error = None
            except CyxError as error:
                self._error = error
            except Exception as error:  # a defect, perhaps provoked by the endpoint
                log.exception("earnings not updated")
                self._error = LocalError(repr(error), field="earnings", fix="see the node's log")
            self._synced_s = trio.current_time()
            self._syncing_since_s = math.inf
            self.synced.set()
            self.synced = trio.Event()
            await self._wait_for_next_sync()

    async def _wait_for_next_sync(self) -> None:
        while True:
            with trio.move_on_after(SYNC_INTERVAL_S):
                await self._wake.wait()
            if not self._is_idle() or trio.current_time() >= self._synced_s + IDLE_SYNC_INTERVAL_S:
                return

    def _is_idle(self) -> bool:
        """Return whether the node has had no work, payment, viewer or error for IDLE_AFTER_S."""
        node = self.node
        tasks_started = node.party.counts["jobs_started"] + node.party.counts["verifications_started"]
        has_work = node.leaser.busy or node.worker.runs or node.duties() or tasks_started != self._tasks_started
        self._tasks_started = tasks_started
        if has_work or self._wake.is_set() or self._error is not None:
            self._idle_from_s = trio.current_time() + IDLE_AFTER_S
        return self.sync.is_settled and trio.current_time() >= self._idle_from_s

    async def _save(self) -> None:
        try:
            await self._jobs.save(self.sync.record, await self.sync.account())
        except CyxError as error:
            self._error = error

    async def _sample_slots(self) -> None:
        while True:
            previous = self._history
            self._history = {}
            for slot in self.node.offers.slot_status():
                samples = self._history[slot.name] = previous.get(slot.name) or deque(maxlen=SAMPLES_KEPT)
                samples.append(round(bool(slot.jobs) if slot.utilization is None else slot.utilization, 2))
            await trio.sleep(SAMPLE_S)

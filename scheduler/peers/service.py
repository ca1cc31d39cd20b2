"""Publishes this node's heartbeats and tracks which other nodes are alive.

A provider gossips a `Heartbeat` every 10 s, and less often a `Capability` record with its hardware, prices and
addresses. The records that it receives go into the table of `scheduler/presence/machine.py`. Buyers use such a table to
see who is online, and workers to see whether enough jurors are.

A large pool is split into gossip shards (`Cell`), and a provider publishes and listens only in its own. Buyers,
observers and bootstrap nodes join no shard, and ask their peers for records instead (`exchange.py`).
"""

from __future__ import annotations

import math
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import msgspec
import structlog
import trio

from ...protocol.contract.statements import FLOAT32
from ...protocol.envelope.envelope import Signed
from ...protocol.envelope.gossip import PRESENCE_KINDS
from ...protocol.errors import CyxError
from ...protocol.limits import presence as limits
from ...protocol.limits.shared import CAPABILITY_INTERVAL_MS, DEAD_AFTER_MS, GOSSIP_WINDOW_S, HEARTBEAT_INTERVAL_MS
from ...protocol.messages.presence import Capability, Heartbeat
from ..presence.cells import Cell, cell_of, coarser
from ..presence.split import PartitionDetector
from ..wire.network_time import CLOCK_FIX
from ..wire.wire import PEERS
from .connections import Connections
from .exchange import PeerExchange
from .sight import PeerView, RegistryReader

TICK_S = 1.0
SUSPENSION_THRESHOLD_MS = 5_000
"""A tick that is later than this shows that the process or the machine was suspended."""

if TYPE_CHECKING:
    from trio_typing import TaskStatus

log = structlog.get_logger()


def _essentials(record: Capability) -> Capability:
    """Return a record without its times, and with the two leading digits of its free disk space."""
    return msgspec.structs.replace(record, sequence=0, sent_at_ms=0, disk_mb=int(float(f"{record.disk_mb:.1e}")))


@dataclass(slots=True)
class PresenceService(PeerView):
    """Runs the background tasks for heartbeats, shard membership, liveness and connections."""

    exchange: PeerExchange = field(init=False)
    connections: Connections = field(init=False)
    _subscriptions: dict[Cell, trio.CancelScope] = field(default_factory=dict)

    def __post_init__(self) -> None:
        PeerView.__post_init__(self)
        self.exchange = PeerExchange(self)
        self.connections = Connections(self, self.exchange)
        self.wire.locate = self.connections.find

    async def run(self, *, task_status: TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Publish and receive presence messages until cancelled.

        The task counts as started once its shard is joined.
        """
        self.wire.transport.serve(PEERS, self.exchange.answer)
        async with trio.open_nursery() as nursery:
            if self.offer is not None:
                await nursery.start(self._maintain_shard, nursery)
                nursery.start_soon(self._send_heartbeats)
                nursery.start_soon(self.duplicate_guard.run, self._query_neighbours)
            elif self.registered is not None:
                nursery.start_soon(self._refresh_staked, self.registered)
            nursery.start_soon(self.connections.keep_connected)
            nursery.start_soon(self._expire_members)
            nursery.start_soon(self._watch_clock)
            task_status.started()

    async def _watch_clock(self) -> None:
        """Consult the chain's clock whenever ours is disputed, and report wrong clocks.

        Any peer can dispute it, so both the reads and the warnings are rate-limited.
        """
        wire = self.wire
        pause_s = limits.CLOCK_REVIEW_MIN_S
        warned_at_s = dict[bool, float]()  # by whether the clock was being corrected for
        while True:
            await wire.time.disputed.wait()
            wire.time.disputed = trio.Event()
            previous_ms = wire.time.correction_ms
            if wire.read_chain_time is not None:
                with suppress(CyxError), trio.move_on_after(limits.CLOCK_READ_TIMEOUT_S):
                    wire.time.compare(await wire.read_chain_time(), may_correct=wire.members.has_list)
            is_corrected = bool(wire.time.correction_ms)
            if trio.current_time() >= warned_at_s.get(is_corrected, -math.inf) + limits.CLOCK_WARNING_INTERVAL_S:
                # A message also looks old if this process was stopped before reading it, so its author is asked again.
                await self.exchange.ask_all(sorted(wire.time.wrong_peers().keys() & wire.transport.connected()))
                for problem in wire.time.problems():
                    log.warning(problem, fix=CLOCK_FIX)
                    warned_at_s[is_corrected] = trio.current_time()
            if abs(wire.time.correction_ms - previous_ms) > limits.CLOCK_TRUST_MS:
                if self.offer is not None:
                    await self._publish(self.fresh_record(), self._make_heartbeat())
                await self._query_neighbours()  # Records that looked too old have been dropped.
            await trio.sleep(pause_s)
            pause_s = min(2 * pause_s, limits.CLOCK_REVIEW_MAX_S)

    async def _query_neighbours(self) -> None:
        neighbours = sorted(
            self.wire.transport.connected() & (self.connections.pool_peers() | self.exchange.bootstrap_nodes)
        )
        await self.exchange.ask_all(self.exchange.rotated(neighbours)[: limits.DUPLICATE_CHECK_PEERS])

    async def _expire_members(self) -> None:
        """Mark members as dead when they have been silent for too long, until cancelled."""
        while True:
            now_ms = self.wire.clock.monotonic_ms()
            wake_ms = self.state.next_wake_ms()
            remaining_ms = DEAD_AFTER_MS // 3 if wake_ms is None else wake_ms - now_ms
            with trio.move_on_after(max(TICK_S, remaining_ms / 1000)):
                await self.changed.wait()  # A new member may already have been silent, and so expire first.
            late_ms = self.wire.clock.monotonic_ms() - now_ms - max(TICK_S * 1000, remaining_ms)
            # A suspended process receives nothing, so silence during that time is no sign of a partition.
            was_suspended = late_ms > SUSPENSION_THRESHOLD_MS
            now_ms = self.wire.clock.monotonic_ms()
            if dead_nodes := self.state.pass_time(now_ms):
                for node in dead_nodes:
                    self.split.lose([node], now_ms, was_suspended=was_suspended)
                self._notify_change("NodeDied", *dead_nodes)

    async def _maintain_shard(self, nursery: trio.Nursery, task_status: Any) -> None:
        """Stay subscribed to the gossip shard that follows from the pool's size on the chain.

        Nodes notice at different times that the pool has grown. The parent shards therefore stay subscribed for a
        while, so that nodes do not lose contact in the meantime.
        """
        cell = Cell(self._make_record().execution_class)
        parent_cells = list[Cell]()
        while True:
            try:
                if self.registered is not None:
                    self.state.staked, previous_count = await self.registered(cell.execution_class)
                    cell = cell_of(self.wire.me, cell.execution_class, len(self.state.staked))
                    parent_cells = coarser(cell, previous_count)
            except CyxError as error:
                log.warning("could not determine the size of this node's pool", cause=str(error))
            if cell != self.cell:
                old_cells = {*self._subscriptions, *parent_cells} - {cell}
                for shard in sorted({*old_cells, cell} - self._subscriptions.keys(), key=lambda shard: shard.shards):
                    await nursery.start(self._listen, shard)
                self.cell = cell
                self.state.keep(cell.holds)
                # Discard the old shard's reports, but keep an active alarm so that it is cleared properly.
                self.split = PartitionDetector(self.wire.me, self.split.alarm, self.split.alarmed_ms, self.split.alarms)
                nursery.start_soon(self._leave_later, cell)
            task_status.started()
            task_status = trio.TASK_STATUS_IGNORED
            await trio.sleep(self.jittered(limits.CELL_REVIEW_S))

    async def _refresh_staked(self, registered: RegistryReader) -> None:
        """Refresh a buyer's set of staked nodes periodically.

        Without this set, a flood of unstaked keys could push every provider out of the buyer's member table.
        """
        while True:
            try:
                self.state.staked, _ = await registered(FLOAT32)
            except CyxError as error:
                log.info("could not read the juror registry", cause=str(error))
            await trio.sleep(self.jittered(limits.CELL_REVIEW_S))

    async def _listen(self, cell: Cell, task_status: Any) -> None:
        def on_record(signed: Signed[msgspec.Struct]) -> None:
            message = signed.message
            pool = message.execution_class if isinstance(message, Capability) else cell.execution_class
            if self.is_tracked(signed.sender, pool):
                self.apply_record(signed.sender, message, signed.raw)

        with trio.CancelScope() as scope:
            async with self.wire.subscribe(cell.topic, PRESENCE_KINDS, on_record):
                self._subscriptions[cell] = scope
                task_status.started()
                await trio.sleep_forever()

    async def _leave_later(self, cell: Cell) -> None:
        """Leave all shards except `cell` after CELL_LINGER_S, unless this node's shard has changed again by then."""
        await trio.sleep(limits.CELL_LINGER_S)
        if cell == self.cell:
            for old in [shard for shard in self._subscriptions if shard != cell]:
                self._subscriptions.pop(old).cancel()

    async def announce_capability(self) -> None:
        """Publish this node's capability record now. Call this at startup and whenever the record changes."""
        self._make_record()
        await self._publish(self.own_record)

    async def _publish(self, *records: bytes) -> None:
        for cell in list(self._subscriptions):
            await self.wire.post(cell.topic, *records, window_s=GOSSIP_WINDOW_S)

    async def _send_heartbeats(self) -> None:
        """Publish heartbeats periodically, and include the capability record whenever it is due.

        It is left out for a few rounds while it says the same, and no node has appeared that may not have it.
        """
        await self.announce_capability()
        # Repeat the record a few times at startup, for peers that were not connected or running yet.
        startup_delays = iter(limits.NEWCOMER_PAUSES_S)
        due_s = 0.0
        published_state: object = None
        skipped_rounds = 0
        while True:
            delay_s = next(startup_delays, None)
            await trio.sleep(self.jittered(delay_s or HEARTBEAT_INTERVAL_MS / 1000))
            records = [self._make_heartbeat()]
            if delay_s or trio.current_time() >= due_s:
                state = _essentials(self._make_record()), self.changed  # a new event after each change of members
                due_s = self._record_due_s()
                skipped_rounds += 1
                if delay_s or state != published_state or skipped_rounds >= limits.CAPABILITY_STEADY_ROUNDS:
                    records = [self.own_record, *records]
                    published_state = state
                    skipped_rounds = 0
            await self._publish(*records)

    def _record_due_s(self) -> float:
        """Return when to publish the capability record again. The interval grows with the size of the shard."""
        factor = 1 + len(self.state.members) // limits.CAPABILITIES_PER_INTERVAL
        return trio.current_time() + (factor * CAPABILITY_INTERVAL_MS - HEARTBEAT_INTERVAL_MS / 2) / 1000

    def _make_heartbeat(self) -> bytes:
        previous_alarm = self.split.alarm
        members = len(self.state.members)
        now_ms = self.wire.clock.monotonic_ms()
        self.split.review(now_ms)
        if self.split.alarm and not previous_alarm:
            log.warning("possible network partition", cause=self.split.alarm, members=members)
        elif previous_alarm and not self.split.alarm:
            after_s = (now_ms - self.split.alarmed_ms) // 1000
            log.warning("network partition healed", after_s=after_s, members=members)
        now_ms = self.wire.clock.unix_ms()
        heartbeat = Heartbeat(
            sequence=self._next_sequence(now_ms),
            sent_at_ms=now_ms,
            since_ms=self.duplicate_guard.since_ms,
            shards=self.cell.shards,
            membership_digest=self.split.digest,
        )
        self.own_heartbeat = self.wire.seal(heartbeat)
        return self.own_heartbeat

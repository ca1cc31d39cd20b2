"""Says that we live, and hears who else does.

A node that offers something speaks and listens in its cell. Who offers nothing (a requester, an observer, a bootstrap
node) is in no cell and learns from peer exchange alone.
"""

from __future__ import annotations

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
from ..presence.split import Split
from ..wire.wire import PEERS
from .connections import Connections
from .exchange import PeerExchange
from .sight import Registered, Sight

TICK_S = 1.0
OVERSLEPT_MS = 5_000  # by which a tick comes late when the process, or the machine, stood still

if TYPE_CHECKING:
    from trio_typing import TaskStatus

log = structlog.get_logger()


@dataclass(slots=True)
class PresenceService(Sight):
    exchange: PeerExchange = field(init=False)
    connections: Connections = field(init=False)
    _joined: dict[Cell, trio.CancelScope] = field(default_factory=dict)

    def __post_init__(self) -> None:
        Sight.__post_init__(self)
        self.exchange = PeerExchange(self)
        self.connections = Connections(self, self.exchange)
        self.wire.seek = self.connections.find

    async def run(self, *, task_status: TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Join, then speak and listen until cancelled. Started once the cell is joined."""
        self.wire.transport.serve(PEERS, self.exchange.answer)
        async with trio.open_nursery() as nursery:
            if self.offer is not None:
                await nursery.start(self._keep_cell, nursery)
                nursery.start_soon(self._speak)
                nursery.start_soon(self.life.guard, self._ask_near)
            elif self.registered is not None:
                nursery.start_soon(self._keep_staked, self.registered)
            nursery.start_soon(self.connections.keep_connected)
            nursery.start_soon(self._tick)
            task_status.started()

    async def _ask_near(self) -> None:
        near = sorted(self.wire.transport.connected() & (self.connections.kin() | self.exchange.bootstrap_nodes))
        await self.exchange.ask_all(self.exchange.rotated(near)[: limits.NEAR_ASKED])

    async def _tick(self) -> None:
        while True:
            now_ms = self.wire.clock.monotonic_ms()
            wake_ms = self.state.next_wake_ms()
            left_ms = DEAD_AFTER_MS // 3 if wake_ms is None else wake_ms - now_ms
            with trio.move_on_after(max(TICK_S, left_ms / 1000)):
                await self.changed.wait()  # whoever has come may die before the others: it was silent already
            late_ms = self.wire.clock.monotonic_ms() - now_ms - max(TICK_S * 1000, left_ms)
            # Who has stood still has not heard anybody: all silence of that time is our own.
            ours = late_ms > OVERSLEPT_MS
            now_ms = self.wire.clock.monotonic_ms()
            if died := self.state.pass_time(now_ms):
                for node in died:
                    self.split.lose([node], now_ms, ours=ours)
                self._tell("NodeDied", *died)

    async def _keep_cell(self, nursery: trio.Nursery, task_status: Any) -> None:
        """Be in the cell that the chain's count of our class says, and for a while in those that it was cut from: nodes
        notice at different times that their class has grown, and still hear one another meanwhile."""
        cell = Cell(self._make_record().execution_class)
        lately = list[Cell]()
        while True:
            try:
                if self.registered is not None:
                    self.state.staked, before = await self.registered(cell.execution_class)
                    cell = cell_of(self.wire.me, cell.execution_class, len(self.state.staked))
                    lately = coarser(cell, before)
            except CyxError as error:
                log.warning("could not determine the size of this node's pool", cause=str(error))
            if cell != self.cell:
                old = {*self._joined, *lately} - {cell}
                for one in sorted({*old, cell} - self._joined.keys(), key=lambda one: one.shards):
                    await nursery.start(self._listen, one)
                self.cell = cell
                self.state.keep(cell.holds)
                # What was said in the old cell does not count; an alarm still has to be cleared.
                self.split = Split(self.wire.me, self.split.alarm, self.split.alarmed_ms, self.split.alarms)
                nursery.start_soon(self._leave_later, cell)
            task_status.started()
            task_status = trio.TASK_STATUS_IGNORED
            await trio.sleep(self.jittered(limits.CELL_REVIEW_S))

    async def _keep_staked(self, registered: Registered) -> None:
        """For a buyer, who is in no cell: free keys without number could keep all that sell out of its sight."""
        while True:
            try:
                self.state.staked, _ = await registered(FLOAT32)
            except CyxError as error:
                log.info("could not read the juror registry", cause=str(error))
            await trio.sleep(self.jittered(limits.CELL_REVIEW_S))

    async def _listen(self, cell: Cell, task_status: Any) -> None:
        def heard(signed: Signed[msgspec.Struct]) -> None:
            message = signed.message
            name = message.execution_class if isinstance(message, Capability) else cell.execution_class
            if self.in_sight(signed.sender, name):
                self.hear(signed.sender, message, signed.raw)

        with trio.CancelScope() as scope:
            async with self.wire.attend(cell.topic, PRESENCE_KINDS, heard):
                self._joined[cell] = scope
                task_status.started()
                await trio.sleep_forever()

    async def _leave_later(self, cell: Cell) -> None:
        """All other cells than `cell`, once everyone has noticed; unless we have moved on meanwhile."""
        await trio.sleep(limits.CELL_LINGER_S)
        if cell == self.cell:
            for old in [one for one in self._joined if one != cell]:
                self._joined.pop(old).cancel()

    async def announce_capability(self) -> None:
        """Gossip our record now: on start, and whenever it changes."""
        self._make_record()
        await self._say(self.own_record)

    async def _say(self, *records: bytes) -> None:
        for cell in list(self._joined):
            await self.wire.post(cell.topic, *records, window_s=GOSSIP_WINDOW_S)

    async def _speak(self) -> None:
        """A heartbeat now and then; when the record is due, it goes along in the same message."""
        await self.announce_capability()
        # What was said before there were connections nobody has heard, nor whoever came a moment later than we.
        soon = iter(limits.NEWCOMER_PAUSES_S)
        due_s = 0.0
        while True:
            pause_s = next(soon, None)
            await trio.sleep(self.jittered(pause_s or HEARTBEAT_INTERVAL_MS / 1000))
            records = [self._make_heartbeat()]
            if pause_s or trio.current_time() >= due_s:
                self._make_record()
                records = [self.own_record, *records]
                due_s = self._record_due_s()
            await self._say(*records)

    def _record_due_s(self) -> float:
        """When our record is to be said again: later in a large cell, give or take a heartbeat."""
        factor = 1 + len(self.state.members) // limits.CAPABILITIES_PER_INTERVAL
        return trio.current_time() + (factor * CAPABILITY_INTERVAL_MS - HEARTBEAT_INTERVAL_MS / 2) / 1000

    def _make_heartbeat(self) -> bytes:
        before = self.split.alarm
        members = len(self.state.members)
        now_ms = self.wire.clock.monotonic_ms()
        self.split.review(now_ms)
        if self.split.alarm and not before:
            log.warning("possible network partition", cause=self.split.alarm, members=members)
        elif before and not self.split.alarm:
            after_s = (now_ms - self.split.alarmed_ms) // 1000
            log.warning("network partition healed", after_s=after_s, members=members)
        now_ms = self.wire.clock.unix_ms()
        heartbeat = Heartbeat(
            sequence=self._next_sequence(now_ms), sent_at_ms=now_ms, since_ms=self.life.since_ms,
            shards=self.cell.shards, membership_digest=self.split.digest,
        )  # fmt: skip
        self.own_heartbeat = self.wire.seal(heartbeat)
        return self.own_heartbeat

"""What a node sees of its class and of its own key, and what it says of itself: on this peers are asked and dialled."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

import structlog
import trio

from ...protocol.errors import LocalError
from ...protocol.limits.presence import ALL_HAVE_SPOKEN_S, CLOCK_TRUST_MS, OBSERVER_FORGETS_MS, SPLIT_MEMORY_MS
from ...protocol.limits.shared import CAPABILITY_INTERVAL_MS
from ...protocol.messages.presence import Capability, Heartbeat
from ...protocol.ports.machine import Randomness
from ...protocol.units import NodeId, base58
from ..presence.cells import Cell
from ..presence.machine import Member, Presence
from ..presence.split import Split
from ..wire.wire import Wire
from .known import KnownPeers

Registered = Callable[[bytes], Awaitable[tuple[frozenset[NodeId], int]]]
log = structlog.get_logger()


@dataclass(slots=True)
class Life:
    """One key lives at one place: notices another process that speaks under ours, and which of the two must stop.

    Whoever is asked who is there tells the asker, too, what another process has said under its key. The one that began
    later stops: buyers and jurors count on the other. Until our peers must have heard of another one, nobody here
    touches what an earlier process of ours has begun: it may still be at work on it.

    This one began at `since_ms`. `alone` is set while no other one is heard, else `disturbed`.
    """

    since_ms: int
    alone: trio.Event = field(default_factory=trio.Event)
    disturbed: trio.Event = field(default_factory=trio.Event)
    other: Heartbeat | None = None  # the latest word of another one
    _heard: trio.Event = field(default_factory=trio.Event)
    _told_of: int = 0  # when the one began that the operator has been told of

    def hear(self, beat: Heartbeat) -> None:
        """A heartbeat under our key. It is news when it is not ours, nor of a process that ended before this one."""
        latest = self.since_ms if self.other is None else self.other.sent_at_ms
        if beat.since_ms != self.since_ms and beat.sent_at_ms > latest:
            self.other = beat
            self._heard.set()

    async def guard(self, ask_peers: Callable[[], Awaitable[None]]) -> None:
        """Until cancelled. Raises LocalError when another process was here first."""
        while True:
            self._heard = trio.Event()
            with trio.move_on_after(ALL_HAVE_SPOKEN_S):
                await self._heard.wait()
            if not self._heard.is_set():
                await ask_peers()
            if not self._heard.is_set():
                self.disturbed = trio.Event()
                self.alone.set()
                await self._heard.wait()
            assert self.other is not None, "that is what was heard"
            if self.other.since_ms < self.since_ms:
                fix = "stop one of the two, or give this node a key of its own (--name NAME)"
                raise LocalError("another process is already running with this key", field="key", fix=fix)
            if self.other.since_ms != self._told_of:
                self._told_of = self.other.since_ms
                log.warning("another process is running with this key; it started later and must stop")
            if self.alone.is_set():
                self.alone = trio.Event()
                self.disturbed.set()


@dataclass(slots=True)
class Sight:
    """`offer` makes our capability record from (sequence, now), or is None for a mere observer; `registered` tells
    which nodes of a class are registered on chain, and how many of them for CELL_LINGER_S at least. Without it every
    class fits one cell."""

    wire: Wire
    randomness: Randomness
    bootstrap: tuple[str, ...]
    offer: Callable[[int, int], Capability] | None
    registered: Registered | None = None
    kept: KnownPeers | None = None
    """Peers of earlier lives; None for who keeps none, as a bootstrap node, which is dialled and does not dial."""
    state: Presence = field(default_factory=Presence)
    changed: trio.Event = field(default_factory=trio.Event)
    split: Split = field(init=False)
    life: Life = field(init=False)
    own_record: bytes = b""
    own_heartbeat: bytes = b""
    cell: Cell = Cell(b"")  # noqa: RUF009 - frozen. Where we listen and speak
    activity: Callable[[], object] = lambda: None
    """When this changes, the next peer that asks gets a new record. Gossip carries it only when it is due anyway."""
    _record_activity: object = None
    _record_at_ms: int = 0
    _sequence: int = 0

    def __post_init__(self) -> None:
        self.life = Life(self.wire.clock.unix_ms())
        self.split = Split(self.wire.me)
        if self.offer is None:
            self.state.forget_after_ms = OBSERVER_FORGETS_MS

    def alive(self, execution_class: bytes = b"") -> dict[NodeId, Capability]:
        """Live nodes in our sight with a capability record, of one execution class or of all."""
        return self.state.alive(execution_class)

    def in_sight(self, node: NodeId, execution_class: bytes) -> bool:
        """Whether we would hear of a node's death: it speaks in our cell, or we are a mere observer."""
        return self.offer is None or (self.cell.execution_class == execution_class and self.cell.holds(node))

    def met(self, node: NodeId) -> None:
        if self.state.meet(node, self.wire.clock.monotonic_ms()):
            self._tell("NodeAppeared", node)

    def hear(self, node: NodeId, message: object, raw: bytes, *, told_ms: int | None = None, met: bool = False) -> None:
        """A record of a node in our sight: from gossip; from a peer that has heard nothing of it for `told_ms`; or from
        the node itself, which is `met` and hence not old, whatever its record."""
        if node == self.wire.me or not isinstance(message, Heartbeat | Capability):
            return
        now_ms = self.wire.clock.monotonic_ms()
        delay_ms = self.wire.clock.unix_ms() - message.sent_at_ms
        # of a stranger's clock nobody knows more
        known = self.state.members.get(node) or Member(0, lag_ms=CLOCK_TRUST_MS)
        if isinstance(message, Capability):
            if known.capability is None or known.capability.addresses != message.addresses:
                self.wire.transport.learn(node, message.addresses)
        elif self.cell.execution_class and delay_ms < SPLIT_MEMORY_MS and not known.has(message):
            digest = message.membership_digest if message.shards == self.cell.shards else None
            self.split.hear(node, digest, now_ms, told=told_ms is not None)
        if met:
            delay_ms = min(delay_ms, known.lag_ms)
        if self.state.hear(node, message, raw, now_ms, delay_ms, told_ms or 0):
            self._tell("NodeAppeared", node)

    def _tell(self, what: str, *nodes: NodeId) -> None:
        for node in nodes:
            log.info(what, peer=base58(node))
        self.changed.set()
        self.changed = trio.Event()

    def _make_record(self) -> Capability:
        assert self.offer is not None
        now_ms = self.wire.clock.unix_ms()
        record = self.offer(self._next_sequence(now_ms), now_ms)
        self.own_record, self._record_at_ms = self.wire.seal(record), self.wire.clock.monotonic_ms()
        self._record_activity = self.activity()
        return record

    def _next_sequence(self, now_ms: int) -> int:
        """The time, so that it rises over a restart as well; more than the last one when the clock was put back, since
        peers take what does not rise for a replay."""
        self._sequence = max(self._sequence + 1, now_ms)
        return self._sequence

    def fresh_record(self) -> bytes:
        """Our capability record, made anew when it is old; empty when we offer nothing."""
        is_old = self.wire.clock.monotonic_ms() - self._record_at_ms >= CAPABILITY_INTERVAL_MS
        if self.offer is not None and (is_old or self.activity() != self._record_activity):
            self._make_record()
        return self.own_record

    def jittered(self, seconds: float) -> float:
        """The interval, 10 % more or less, so that nodes do not speak in step."""
        return seconds * (0.9 + 0.2 * self.randomness.bytes(1)[0] / 255)

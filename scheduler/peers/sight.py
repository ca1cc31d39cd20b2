"""A node's view of its peers, its own presence records, and the detection of a second process with its key."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

import structlog
import trio

from ...protocol.errors import LocalError
from ...protocol.limits.presence import CLOCK_TRUST_MS, DUPLICATE_CHECK_S, OBSERVER_FORGETS_MS, SPLIT_MEMORY_MS
from ...protocol.limits.shared import CAPABILITY_INTERVAL_MS, CLOCK_SKEW_MS
from ...protocol.messages.presence import Capability, Heartbeat
from ...protocol.ports.machine import Randomness
from ...protocol.units import NodeId, base58
from ..presence.cells import Cell
from ..presence.machine import Member, Presence
from ..presence.split import PartitionDetector
from ..wire.wire import Wire
from .known import KnownPeers

RegistryReader = Callable[[bytes], Awaitable[tuple[frozenset[NodeId], int]]]
log = structlog.get_logger()


def _sent_at_ms(heartbeat: Heartbeat) -> int:
    """Return a time no later than that of a heartbeat by its machine's own clock, which the sequence number follows."""
    return min(heartbeat.sent_at_ms, heartbeat.sequence)


@dataclass(slots=True)
class DuplicateGuard:
    """Detects another process that uses this node's key, and decides which of the two must stop.

    A peer exchange response includes any heartbeat that another process has sent under the requester's key. The process
    that started later stops, because buyers and jurors rely on the earlier one. A node does not resume an earlier
    process's contracts until its peers have had time to report that process, since it may still be working on them.

    `since_ms` is the start time of this process. `alone` is set while no other process is detected, and
    `duplicate_detected` is set when one appears.
    """

    since_ms: int
    alone: trio.Event = field(default_factory=trio.Event)
    duplicate_detected: trio.Event = field(default_factory=trio.Event)
    other: Heartbeat | None = None  # The other process's latest heartbeat.
    _detected: trio.Event = field(default_factory=trio.Event)
    _reported_since_ms: int = 0  # The start time of the process that was last reported in the log.

    def on_heartbeat(self, heartbeat: Heartbeat) -> None:
        """Handle a heartbeat signed with our key, ignoring our own and those sent before this process started."""
        latest_ms = self.since_ms if self.other is None else _sent_at_ms(self.other)
        if heartbeat.since_ms != self.since_ms and _sent_at_ms(heartbeat) > latest_ms:
            self.other = heartbeat
            self._detected.set()

    async def run(self, ask_peers: Callable[[], Awaitable[None]]) -> None:
        """Watch for a duplicate process until cancelled. Raise LocalError if the other process started first."""
        while True:
            self._detected = trio.Event()
            with trio.move_on_after(DUPLICATE_CHECK_S):
                await self._detected.wait()
            if not self._detected.is_set():
                await ask_peers()
            if not self._detected.is_set():
                self.duplicate_detected = trio.Event()
                self.alone.set()
                await self._detected.wait()
            assert self.other is not None, "the event is set only after a heartbeat was stored"
            if self.other.since_ms < self.since_ms:
                fix = "stop one of the two, or give this node a key of its own (--name NAME)"
                raise LocalError("another process is already running with this key", field="key", fix=fix)
            if self.other.since_ms != self._reported_since_ms:
                self._reported_since_ms = self.other.since_ms
                log.warning("another process is running with this key; it started later and must stop")
            if self.alone.is_set():
                self.alone = trio.Event()
                self.duplicate_detected.set()


@dataclass(slots=True)
class PeerView:
    """The presence state that heartbeats, peer exchange and connection management share."""

    wire: Wire
    randomness: Randomness
    bootstrap: tuple[str, ...]
    offer: Callable[[int, int], Capability] | None
    """Builds this node's capability record from a sequence number and the time. None for a node that sells nothing."""
    registered: RegistryReader | None = None
    """Returns a pool's registered nodes, and how many of them have been registered for at least CELL_LINGER_S.

    If this is None, every pool has a single gossip shard.
    """
    known_peers: KnownPeers | None = None
    """The peers stored on disk. None for a node that stores none, such as a bootstrap node, which never dials."""
    state: Presence = field(default_factory=Presence)
    changed: trio.Event = field(default_factory=trio.Event)
    split: PartitionDetector = field(init=False)
    duplicate_guard: DuplicateGuard = field(init=False)
    own_record: bytes = b""
    own_heartbeat: bytes = b""
    cell: Cell = Cell(b"")  # noqa: RUF009 - frozen. This node's gossip shard.
    activity: Callable[[], object] = lambda: None
    """Returns a value that changes with the node's activity.

    After a change, the next peer exchange gets a new capability record. Gossip keeps its regular schedule.
    """
    _record_activity: object = None
    _record_at_ms: int = 0
    _sequence: int = 0

    def __post_init__(self) -> None:
        self.duplicate_guard = DuplicateGuard(self.wire.clock.unix_ms())
        self.split = PartitionDetector(self.wire.me)
        if self.offer is None:
            self.state.forget_after_ms = OBSERVER_FORGETS_MS

    def alive(self, execution_class: bytes = b"") -> dict[NodeId, Capability]:
        """Return the capabilities of the live, tracked nodes of one pool, or of all pools by default."""
        nodes = self.state.alive(execution_class)
        members = self.wire.members
        return {node: offer for node, offer in nodes.items() if members.admits(node)} if members.has_list else nodes

    def offer_of(self, node: NodeId) -> Capability | None:
        """Return the capability of `node` if it is among those that `alive` returns."""
        member = self.state.members.get(node)
        members = self.wire.members
        if member is None or member.dead or (members.has_list and not members.admits(node)):
            return None
        return member.capability

    def is_tracked(self, node: NodeId, execution_class: bytes) -> bool:
        """Return whether we track the liveness of `node`. Providers track their own shard, and observers all nodes."""
        return self.offer is None or (self.cell.execution_class == execution_class and self.cell.holds(node))

    def record_contact(self, node: NodeId) -> None:
        """Record direct contact with `node`, which proves that it is alive."""
        if self.state.record_contact(node, self.wire.clock.monotonic_ms()):
            self._notify_change("NodeAppeared", node)

    def apply_record(
        self, node: NodeId, message: object, raw: bytes, *, reported_age_ms: int | None = None, is_direct: bool = False
    ) -> None:
        """Apply a heartbeat or capability record of a tracked node.

        `reported_age_ms` is None for gossip. For peer exchange, it is the time since the reporting peer last saw the
        node. `is_direct` means that the node delivered the record itself, so it is alive however old the record is.
        """
        if node == self.wire.me or not isinstance(message, Heartbeat | Capability):
            return
        now_ms = self.wire.clock.monotonic_ms()
        delay_ms = self.wire.time.unix_ms() - message.sent_at_ms
        if is_direct and self._was_set_back(node, message):
            del self.state.members[node]
        # The clock lag of a new node is unknown, so assume the largest tolerated value.
        member = self.state.members.get(node) or Member(0, lag_ms=CLOCK_TRUST_MS)
        if isinstance(message, Capability):
            if member.capability is None or member.capability.addresses != message.addresses:
                self.wire.transport.learn(node, message.addresses)
        elif self.cell.execution_class and delay_ms < SPLIT_MEMORY_MS and not member.has(message):
            digest = message.membership_digest if message.shards == self.cell.shards else None
            self.split.on_heartbeat(node, digest, now_ms, is_forwarded=reported_age_ms is not None)
        if is_direct:
            delay_ms = min(delay_ms, member.lag_ms)
        if self.state.apply_record(node, message, raw, now_ms, delay_ms, reported_age_ms or 0):
            self._notify_change("NodeAppeared", node)

    def _was_set_back(self, node: NodeId, record: Heartbeat | Capability) -> bool:
        """Return whether a node has restarted after its fast clock was set, so that its sequence numbers fell."""
        member = self.state.members.get(node)
        if member is None or member.capability is None:
            return False
        latest_plausible_ms = self.wire.time.unix_ms() + CLOCK_SKEW_MS
        return max(latest_plausible_ms, record.sequence + 2 * CAPABILITY_INTERVAL_MS) < member.capability.sequence

    def _notify_change(self, event: str, *nodes: NodeId) -> None:
        for node in nodes:
            log.info(event, peer=base58(node))
        self.changed.set()
        self.changed = trio.Event()

    def _make_record(self) -> Capability:
        assert self.offer is not None
        now_ms = self.wire.clock.unix_ms()
        record = self.offer(self._next_sequence(now_ms), now_ms)
        self.own_record = self.wire.seal(record)
        self._record_at_ms = self.wire.time.unix_ms()
        self._record_activity = self.activity()
        return record

    def _next_sequence(self, now_ms: int) -> int:
        """Return a strictly increasing sequence number, since peers treat any other as a replay.

        It is based on the time so that it increases across restarts, and still increases if the clock is set back.
        """
        self._sequence = max(self._sequence + 1, now_ms)
        return self._sequence

    def fresh_record(self) -> bytes:
        """Return our signed capability record, rebuilt if it is outdated. It is empty if this node sells nothing."""
        # Peers read our time from it, so it also ages while the machine sleeps.
        is_old = not 0 <= self.wire.time.unix_ms() - self._record_at_ms < CAPABILITY_INTERVAL_MS
        if self.offer is not None and (is_old or self.activity() != self._record_activity):
            self._make_record()
        return self.own_record

    def jittered(self, seconds: float) -> float:
        """Return `seconds` with up to 10 % of random jitter, so that nodes do not all send at the same moment."""
        return seconds * (0.9 + 0.2 * self.randomness.bytes(1)[0] / 255)

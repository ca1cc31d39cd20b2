"""Tracks which nodes are alive, from their signed heartbeats and capability records.

`Presence` is a pure state machine, to which `scheduler/peers/service.py` feeds the records and the time. Each node has
its own table, and no two need to agree. A "member" here is any node in that table.

- A node is dead after DEAD_AFTER_MS of silence, and forgotten after `forget_after_ms`. Observers such as bootstrap
  nodes get only occasional updates, so they remember dead nodes for longer.
- Only a higher sequence number or direct contact shows that a node is alive, so replayed messages have no effect.
- A record counts from the time it was signed, not from its arrival. Delayed or forwarded records therefore cannot
  postpone a node's expiry.

`now_ms` is always the caller's monotonic clock.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from ...protocol.limits.presence import CLOCK_DRIFT_MS, CLOCK_TRUST_MS
from ...protocol.limits.shared import CLOCK_SKEW_MS, DEAD_AFTER_MS, PEERS_KNOWN_MAX
from ...protocol.messages.presence import Capability, Heartbeat
from ...protocol.units import NodeId


@dataclass(slots=True)
class Member:
    """The latest known state of a node.

    The `_raw` fields are its signed envelopes, which can be forwarded. `lag_ms` estimates how far its clock is behind
    ours, from the smallest delay observed in its messages.
    """

    seen_at_ms: int
    dead: bool = False
    heartbeat: Heartbeat | None = None
    capability: Capability | None = None
    capability_raw: bytes = b""
    heartbeat_raw: bytes = b""
    lag_ms: int = 0
    other: tuple[int, bytes] = (0, b"")
    """The time at which a heartbeat of another process with the same key was replaced, and that heartbeat."""

    @property
    def is_available(self) -> bool:
        """Whether the node is alive and its capability is known."""
        return self.capability is not None and not self.dead

    def has(self, record: Heartbeat | Capability) -> bool:
        """Return whether this record or a newer one of its kind is already stored."""
        latest = self.heartbeat if isinstance(record, Heartbeat) else self.capability
        return latest is not None and record.sequence <= latest.sequence


@dataclass(slots=True)
class Presence:
    """The table of known nodes and their liveness."""

    members: dict[NodeId, Member] = field(default_factory=dict)
    forget_after_ms: int = DEAD_AFTER_MS
    staked: frozenset[NodeId] = frozenset()
    """The nodes known to be in the juror registry.

    Unstaked keys cost nothing, so they are evicted in favour of these.
    """

    def alive(self, execution_class: bytes = b"") -> dict[NodeId, Capability]:
        """Return the capabilities of the live nodes of one pool, or of all pools by default."""
        return {
            node: member.capability
            for node, member in self.members.items()
            if member.capability is not None and not member.dead
            if not execution_class or member.capability.execution_class == execution_class
        }

    def next_wake_ms(self) -> int | None:
        """Return the earliest time at which a member dies or is forgotten, or None if there are no members."""
        timeout_ms = {False: DEAD_AFTER_MS, True: self.forget_after_ms}
        return min((member.seen_at_ms + timeout_ms[member.dead] for member in self.members.values()), default=None)

    def apply_record(
        self,
        node: NodeId,
        record: Heartbeat | Capability,
        raw: bytes,
        now_ms: int,
        delay_ms: int = 0,
        reported_age_ms: int = 0,
    ) -> bool:
        """Apply a verified record, and return whether it made the node available.

        `delay_ms` is the record's age by our clock. `reported_age_ms` is the time since the forwarding peer last saw
        the author, or 0 for gossip. Stale records are ignored, as are new nodes that do not fit into the table.
        """
        member = self.members.get(node)
        if member is not None and member.has(record):
            return False
        was_available = member is not None and member.is_available
        # A node's first record may be old, or its clock may be slow. Attribute up to CLOCK_TRUST_MS to the clock.
        lag_ms = min(delay_ms, CLOCK_TRUST_MS if member is None else member.lag_ms + CLOCK_DRIFT_MS)
        sent_at_ms = now_ms - max(reported_age_ms, delay_ms - lag_ms, 0)
        if member is None:
            if now_ms - sent_at_ms >= self.forget_after_ms or not self._make_room(node):
                return False
            member = self.members[node] = Member(sent_at_ms)
        member.seen_at_ms = max(member.seen_at_ms, sent_at_ms)
        # A clock that is this far ahead will be corrected in one step, which must not look like silence.
        member.lag_ms = lag_ms if lag_ms >= -CLOCK_SKEW_MS else CLOCK_TRUST_MS
        member.dead = now_ms - member.seen_at_ms >= DEAD_AFTER_MS
        if isinstance(record, Capability):
            member.capability = record
            member.capability_raw = raw
        else:
            if member.heartbeat is not None and member.heartbeat.since_ms != record.since_ms:
                member.other = now_ms, member.heartbeat_raw
            member.heartbeat = record
            member.heartbeat_raw = raw
        return member.is_available and not was_available

    def _make_room(self, node: NodeId) -> bool:
        """Return whether `node` fits into the table. A staked node may evict the least recently seen unstaked one."""
        if len(self.members) < PEERS_KNOWN_MAX:
            return True
        evictable = [key for key in self.members if key not in self.staked] if node in self.staked else []
        if evictable:
            del self.members[min(evictable, key=lambda key: self.members[key].seen_at_ms)]
        return bool(evictable)

    def record_contact(self, node: NodeId, now_ms: int) -> bool:
        """Record direct contact with a node, and return whether that made it available."""
        member = self.members.get(node)
        if member is None:
            return False
        was_available = member.is_available
        member.seen_at_ms = now_ms
        member.dead = False
        return member.is_available and not was_available

    def keep(self, is_tracked: Callable[[NodeId], bool]) -> None:
        """Drop the members that are no longer tracked after a change of shard, without reporting them as dead."""
        self.members = {node: member for node, member in self.members.items() if is_tracked(node)}

    def pass_time(self, now_ms: int) -> list[NodeId]:
        """Expire silent members, and return those that have died since the previous call."""
        dead_nodes = []
        for node, member in list(self.members.items()):
            silence_ms = now_ms - member.seen_at_ms
            if silence_ms >= DEAD_AFTER_MS and not member.dead:
                dead_nodes.append(node)
                member.dead = True
            if silence_ms >= max(DEAD_AFTER_MS, self.forget_after_ms):
                del self.members[node]
        return dead_nodes

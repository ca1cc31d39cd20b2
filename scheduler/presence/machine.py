"""Who is alive, by what they said and when we heard it.

Rule 1: a node is dead after DEAD_AFTER_MS of silence, and forgotten after `forget_after_ms`. Whoever hears of nodes
only now and then, as a bootstrap node does, remembers the dead longer.
Rule 2: only a rising sequence counts, or a node's own request: old messages replayed by others keep nobody alive.
Rule 3: a record speaks for the moment at which it was signed, not for that of its arrival. What comes late, or from
others, counts as old as it is, so the silence of a dead node lasts DEAD_AFTER_MS whoever speaks of it.
Pure: `now_ms` is the caller's monotonic clock.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from ...protocol.limits.presence import CLOCK_DRIFT_MS, CLOCK_TRUST_MS
from ...protocol.limits.shared import DEAD_AFTER_MS, PEERS_KNOWN_MAX
from ...protocol.messages.presence import Capability, Heartbeat
from ...protocol.units import NodeId


@dataclass(slots=True)
class Member:
    """A node as last heard. The raw ones are its signed envelopes, good to hand on. `lag_ms` is by how much its clock
    is behind ours, as far as its messages tell: the least delay with which one came."""

    seen_at_ms: int
    dead: bool = False
    heartbeat: Heartbeat | None = None
    capability: Capability | None = None
    capability_raw: bytes = b""
    heartbeat_raw: bytes = b""
    lag_ms: int = 0
    other: tuple[int, bytes] = (0, b"")
    """The last heartbeat of another process under the same key, and when it made room for one of this."""

    @property
    def counts(self) -> bool:
        """Whether somebody can work with it."""
        return self.capability is not None and not self.dead

    def has(self, record: Heartbeat | Capability) -> bool:
        """Whether it has said this, or something later."""
        latest = self.heartbeat if isinstance(record, Heartbeat) else self.capability
        return latest is not None and record.sequence <= latest.sequence


@dataclass(slots=True)
class Presence:
    members: dict[NodeId, Member] = field(default_factory=dict)
    forget_after_ms: int = DEAD_AFTER_MS
    staked: frozenset[NodeId] = frozenset()
    """Who has a place on the Roll, as far as we know. Keys without one are free, so they make room for these."""

    def alive(self, execution_class: bytes = b"") -> dict[NodeId, Capability]:
        """What live nodes offer, of one execution class or of all."""
        offers = {node: one.capability for node, one in self.members.items() if one.capability and not one.dead}
        return {node: offer for node, offer in offers.items() if execution_class in (b"", offer.execution_class)}

    def next_wake_ms(self) -> int | None:
        """When silence changes something at the earliest; None while there is no member."""
        patience_ms = {False: DEAD_AFTER_MS, True: self.forget_after_ms}
        return min((one.seen_at_ms + patience_ms[one.dead] for one in self.members.values()), default=None)

    def hear(
        self, node: NodeId, record: Heartbeat | Capability, raw: bytes, now_ms: int, delay_ms: int = 0, told_ms: int = 0
    ) -> bool:
        """A valid record arrived, `delay_ms` after its timestamp by our clock. Who handed it on says that its author
        has been silent for `told_ms`: 0 in gossip. Stale or excess records change nothing. Returns whether the node has
        appeared: whether it counts now, and did not before."""
        known = self.members.get(node)
        if known is not None and known.has(record):
            return False
        counted = known is not None and known.counts
        # Nobody knows whether a first record is old or its author's clock slow: up to CLOCK_TRUST_MS it is the clock.
        lag_ms = min(delay_ms, CLOCK_TRUST_MS if known is None else known.lag_ms + CLOCK_DRIFT_MS)
        spoke_at_ms = now_ms - max(told_ms, delay_ms - lag_ms, 0)
        if known is None:
            if now_ms - spoke_at_ms >= self.forget_after_ms or not self._has_room(node):
                return False
            known = self.members[node] = Member(spoke_at_ms)
        known.seen_at_ms = max(known.seen_at_ms, spoke_at_ms)
        known.lag_ms = lag_ms
        known.dead = now_ms - known.seen_at_ms >= DEAD_AFTER_MS
        if isinstance(record, Capability):
            known.capability = record
            known.capability_raw = raw
        else:
            if known.heartbeat is not None and known.heartbeat.since_ms != record.since_ms:
                known.other = now_ms, known.heartbeat_raw
            known.heartbeat = record
            known.heartbeat_raw = raw
        return known.counts and not counted

    def _has_room(self, node: NodeId) -> bool:
        """The quietest key without stake makes room for one with it."""
        if len(self.members) < PEERS_KNOWN_MAX:
            return True
        others = [one for one in self.members if one not in self.staked] if node in self.staked else []
        if others:
            del self.members[min(others, key=lambda one: self.members[one].seen_at_ms)]
        return bool(others)

    def meet(self, node: NodeId, now_ms: int) -> bool:
        """It spoke to us directly. Returns as `hear` does."""
        known = self.members.get(node)
        if known is None:
            return False
        counted = known.counts
        known.seen_at_ms = now_ms
        known.dead = False
        return known.counts and not counted

    def keep(self, in_sight: Callable[[NodeId], bool]) -> None:
        """We moved: others are out of our sight, which says nothing about their lives."""
        self.members = {node: member for node, member in self.members.items() if in_sight(node)}

    def pass_time(self, now_ms: int) -> list[NodeId]:
        """Forget who was silent for too long. Returns who has died since the last time."""
        died = []
        for node, member in list(self.members.items()):
            silence_ms = now_ms - member.seen_at_ms
            if silence_ms >= DEAD_AFTER_MS and not member.dead:
                died.append(node)
                member.dead = True
            if silence_ms >= max(DEAD_AFTER_MS, self.forget_after_ms):
                del self.members[node]
        return died

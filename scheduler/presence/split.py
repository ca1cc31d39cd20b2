"""Notices when nodes of a cell that should hear one another do not: the split-network alarm.

Rule 1: our view is who is heard: ourselves and those whose heartbeat came by gossip within DEAD_AFTER_MS. Whom others
only tell of is not in it, or two halves that share a bootstrap node would look like one.
Rule 2: a digest agrees with us when it equals a view that we have had in the last SPLIT_MEMORY_MS, or come to have.
Joins and deaths are noticed at different moments, but in about the same order; a member of another part sees nothing
that we ever see. Of each node the latest digest counts, for SPLIT_EVIDENCE_MS.
Rule 3: the alarm is raised when a SPLIT_SHARE-th of those who said something, and SPLIT_DIFFERING_MIN at least, have
each differed for SPLIT_PERSISTS_MS without a break. A single liar or latecomer raises none, and where nodes come and go
all the time somebody always differs, but each agrees once in a while.
Rule 4: it is raised, too, when a SPLIT_LOSS_SHARE-th of those heard, and SPLIT_LOSS_MIN at least, falls silent within
SPLIT_LOSS_WINDOW_MS: from a part that cannot be reached at all no digest comes. It lasts until they are back, or
SPLIT_LOSS_FORGOTTEN_MS: then they are taken for gone.
Rule 5: it is cleared when neither has been so for SPLIT_CLEARS_MS.
Pure: `now_ms` is the caller's monotonic clock; one cell, one state.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from ...protocol.bounded_dict import BoundedDict
from ...protocol.limits import presence as limits
from ...protocol.limits.shared import DEAD_AFTER_MS, PEERS_KNOWN_MAX
from ...protocol.messages.presence import membership_digest
from ...protocol.units import NodeId


@dataclass(slots=True)
class PresenceReport:
    """What a node said last of who is heard. `told`: it came in somebody's answer, not by gossip."""

    digest: bytes
    heard_at_ms: int
    differs_since_ms: int | None  # None: it agrees
    told: bool


@dataclass(slots=True)
class Split:
    """What `me` knows of its cell being whole."""

    me: NodeId
    alarm: str = ""  # why the network looks split, in words; empty while it does not
    alarmed_ms: int = 0  # when the last one was raised
    alarms: int = 0  # that were raised since the start
    voices: dict[NodeId, int] = field(default_factory=dict)  # who is heard by gossip, and when it was
    views: BoundedDict[bytes, int] = field(default_factory=lambda: BoundedDict(limits.SPLIT_VIEWS_MAX))
    """Our digests, and until when we had them."""
    opinions: dict[NodeId, PresenceReport] = field(default_factory=dict)
    fallen: dict[NodeId, int] = field(default_factory=dict)  # who fell silent, and when
    missing: set[NodeId] = field(default_factory=set)  # the loss that the alarm is about
    digest: bytes = field(init=False)
    _missed_ms: int = 0
    _calm_since_ms: int | None = None

    def __post_init__(self) -> None:
        self.digest = membership_digest([self.me])

    @property
    def differing(self) -> int:
        """How many nodes hear others than we do."""
        return sum(one.differs_since_ms is not None for one in self.opinions.values())

    @property
    def strangers(self) -> list[NodeId]:
        """Nodes of which we are only told, and that hear others than we do: somebody should dial them."""
        return [node for node, one in self.opinions.items() if one.told and one.differs_since_ms is not None]

    @property
    def troubled(self) -> bool:
        """Whether there is something to heal."""
        return bool(self.alarm or self.strangers)

    def hear(self, node: NodeId, digest: bytes | None, now_ms: int, *, told: bool = False) -> None:
        """A new heartbeat of a node of our cell, by gossip, or `told` by somebody. `digest` is None when it is over
        another cell than ours: some notice before others that the class has outgrown its cells."""
        known = node in self.voices
        if not known and len(self.voices.keys() | self.opinions.keys()) >= PEERS_KNOWN_MAX:
            return
        if not told:
            self.voices[node] = now_ms
            if not known:
                self._look_anew(now_ms)
        before = self.opinions.pop(node, None)
        if digest is not None:
            had_ms = now_ms if digest == self.digest else self.views.get(digest, now_ms - limits.SPLIT_MEMORY_MS)
            since = now_ms if before is None or before.differs_since_ms is None else before.differs_since_ms
            agrees = now_ms - had_ms < limits.SPLIT_MEMORY_MS
            self.opinions[node] = PresenceReport(digest, now_ms, None if agrees else since, told)

    def lose(self, nodes: Iterable[NodeId], now_ms: int, *, ours: bool = False) -> None:
        """They are silent. `ours`: we stood still ourselves meanwhile, so that it says nothing about them. That others
        tell of one no more is neither a loss nor a reason to forget what it said."""
        gone = [node for node in nodes if node in self.voices]
        for node in gone:
            del self.voices[node]
            self.opinions.pop(node, None)
            if not ours:
                self.fallen[node] = now_ms
        if gone:
            self._look_anew(now_ms)

    def _look_anew(self, now_ms: int) -> None:
        """Others are heard now: our view is another, and may explain what was said before."""
        self.views[self.digest] = now_ms
        # With ourselves in it: only then do all of a whole cell say the same digest (docs/adr/0015).
        self.digest = membership_digest([self.me, *self.voices])
        for one in self.opinions.values():
            if one.digest == self.digest:
                one.differs_since_ms = None

    def review(self, now_ms: int) -> None:
        """Raise or clear the alarm; about once in HEARTBEAT_INTERVAL_MS."""
        self.lose([node for node, at in self.voices.items() if now_ms - at >= DEAD_AFTER_MS], now_ms)
        recent_ms = now_ms - limits.SPLIT_EVIDENCE_MS
        window_ms = now_ms - limits.SPLIT_LOSS_WINDOW_MS
        self.opinions = {node: one for node, one in self.opinions.items() if one.heard_at_ms > recent_ms}
        self.fallen = {node: at for node, at in self.fallen.items() if at > window_ms}
        self._count_the_missing(now_ms)
        if cause := self._differ(now_ms) or self._lost():
            self._calm_since_ms = None
            if not self.alarm:
                self.alarmed_ms, self.alarms = now_ms, self.alarms + 1
            self.alarm = cause
        elif self._calm_since_ms is None:
            self._calm_since_ms = now_ms
        elif now_ms - self._calm_since_ms >= limits.SPLIT_CLEARS_MS:
            self.alarm = ""

    def _count_the_missing(self, now_ms: int) -> None:
        """Rule 4."""
        fallen = self.fallen.keys() - self.voices.keys()
        self.missing -= self.voices.keys()
        if len(fallen) >= limits.SPLIT_LOSS_MIN and self._are_many(fallen):
            self.missing = self.missing | fallen
            self._missed_ms = now_ms
        elif now_ms - self._missed_ms >= limits.SPLIT_LOSS_FORGOTTEN_MS or not self._are_many(self.missing):
            self.missing = set()

    def _are_many(self, silent: set[NodeId]) -> bool:
        return len(silent) * limits.SPLIT_LOSS_SHARE >= len(silent) + len(self.voices)

    def _differ(self, now_ms: int) -> str:
        """Rule 3."""
        since = [one.differs_since_ms for one in self.opinions.values()]
        apart = sum(at is not None and now_ms - at >= limits.SPLIT_PERSISTS_MS for at in since)
        if apart < max(1, min(limits.SPLIT_DIFFERING_MIN, len(since))) or apart * limits.SPLIT_SHARE < len(since):
            return ""
        persisted = f"for {limits.SPLIT_PERSISTS_MS // 1000} s"
        return (
            f"{apart} of {len(since)} nodes in this gossip shard have seen different peers than this node {persisted}"
        )

    def _lost(self) -> str:
        whole = len(self.missing) + len(self.voices)
        window_s = limits.SPLIT_LOSS_WINDOW_MS // 1000
        said = (
            f"{len(self.missing)} of {whole} nodes in this gossip shard stopped sending heartbeats within {window_s} s"
        )
        return said if self.missing else ""

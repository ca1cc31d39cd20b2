"""A pure state machine that detects network partitions within one gossip shard.

Each heartbeat carries a digest of its sender's view of the shard. `now_ms` is the caller's monotonic clock.

- Our view consists of this node and the nodes whose heartbeat arrived by gossip within DEAD_AFTER_MS. Nodes known only
  from peer exchange are excluded, or two partitions that share a bootstrap node would look connected.
- A digest agrees with ours if it matches a view that we had in the last SPLIT_MEMORY_MS, or one that we reach later.
  Connected nodes notice joins and deaths at different times but in about the same order, whereas a node in another
  partition never shares a view with us. Each node's latest digest counts for SPLIT_EVIDENCE_MS.
- The alarm is raised when 1/SPLIT_SHARE of the reporting nodes, and at least SPLIT_DIFFERING_MIN, have each disagreed
  continuously for SPLIT_PERSISTS_MS. A single liar or newcomer does not trigger it. Neither does constant churn, during
  which every node still agrees from time to time.
- The alarm is also raised when 1/SPLIT_LOSS_SHARE of our view, and at least SPLIT_LOSS_MIN nodes, go silent within
  SPLIT_LOSS_WINDOW_MS, since an unreachable partition sends no digests. This condition lasts until the nodes return, or
  are presumed gone after SPLIT_LOSS_FORGOTTEN_MS.
- The alarm is cleared when neither condition has held for SPLIT_CLEARS_MS.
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
    """A node's latest membership digest. `is_forwarded` means that it came from peer exchange, not from gossip."""

    digest: bytes
    heard_at_ms: int
    differs_since_ms: int | None  # None if the digest agrees with ours.
    is_forwarded: bool


@dataclass(slots=True)
class PartitionDetector:
    """The partition detector of the node `me`."""

    me: NodeId
    alarm: str = ""  # The reason for the active alarm, or empty if there is none.
    alarmed_ms: int = 0  # When the latest alarm was raised.
    alarms: int = 0  # The number of alarms since startup.
    last_gossip_ms: dict[NodeId, int] = field(
        default_factory=dict
    )  # The time of each node's latest gossiped heartbeat.
    views: BoundedDict[bytes, int] = field(default_factory=lambda: BoundedDict(limits.SPLIT_VIEWS_MAX))
    """Our previous membership digests, each with the time at which it was replaced."""
    reports: dict[NodeId, PresenceReport] = field(default_factory=dict)
    silent_since_ms: dict[NodeId, int] = field(default_factory=dict)  # The time at which each node went silent.
    missing: set[NodeId] = field(default_factory=set)  # The nodes whose silence raised the alarm.
    digest: bytes = field(init=False)
    _missed_ms: int = 0
    _calm_since_ms: int | None = None

    def __post_init__(self) -> None:
        self.digest = membership_digest([self.me])

    @property
    def differing(self) -> int:
        """The number of nodes whose view differs from ours."""
        return sum(report.differs_since_ms is not None for report in self.reports.values())

    @property
    def disagreeing_peers(self) -> list[NodeId]:
        """The nodes that are known only from peer exchange and have a different view. They should be dialled."""
        return [
            node for node, report in self.reports.items() if report.is_forwarded and report.differs_since_ms is not None
        ]

    @property
    def is_suspected(self) -> bool:
        """Whether there is any sign of a partition."""
        return bool(self.alarm or self.disagreeing_peers)

    def on_heartbeat(self, node: NodeId, digest: bytes | None, now_ms: int, *, is_forwarded: bool = False) -> None:
        """Record a new heartbeat from our shard, received by gossip or forwarded in a peer exchange.

        `digest` is None if the sender uses a different shard count, which happens because nodes notice at different
        times that the pool has grown.
        """
        is_in_view = node in self.last_gossip_ms
        if not is_in_view and self._is_full():
            return
        if not is_forwarded:
            self.last_gossip_ms[node] = now_ms
            if not is_in_view:
                self._update_view(now_ms)
        previous = self.reports.pop(node, None)
        if digest is not None:
            matched_at_ms = now_ms if digest == self.digest else self.views.get(digest, now_ms - limits.SPLIT_MEMORY_MS)
            since = now_ms if previous is None or previous.differs_since_ms is None else previous.differs_since_ms
            agrees = now_ms - matched_at_ms < limits.SPLIT_MEMORY_MS
            self.reports[node] = PresenceReport(digest, now_ms, None if agrees else since, is_forwarded)

    def _is_full(self) -> bool:
        if len(self.last_gossip_ms) + len(self.reports) < PEERS_KNOWN_MAX:
            return False
        return len(self.last_gossip_ms.keys() | self.reports.keys()) >= PEERS_KNOWN_MAX

    def lose(self, nodes: Iterable[NodeId], now_ms: int, *, was_suspended: bool = False) -> None:
        """Remove silent nodes from our view.

        `was_suspended` means that this process was suspended, so their silence is no evidence of a partition. Nodes
        known only from peer exchange do not count as lost, and their reports are kept.
        """
        lost_nodes = [node for node in nodes if node in self.last_gossip_ms]
        for node in lost_nodes:
            del self.last_gossip_ms[node]
            self.reports.pop(node, None)
            if not was_suspended:
                self.silent_since_ms[node] = now_ms
        if lost_nodes:
            self._update_view(now_ms)

    def _update_view(self, now_ms: int) -> None:
        """Recompute our digest after the view has changed, and mark the reports that now agree with it."""
        self.views[self.digest] = now_ms
        # Include this node, so that all nodes of a connected shard compute the same digest (docs/adr/0008).
        self.digest = membership_digest([self.me, *self.last_gossip_ms])
        for report in self.reports.values():
            if report.digest == self.digest:
                report.differs_since_ms = None

    def review(self, now_ms: int) -> None:
        """Raise or clear the alarm. Call this about once per HEARTBEAT_INTERVAL_MS."""
        self.lose([node for node, at_ms in self.last_gossip_ms.items() if now_ms - at_ms >= DEAD_AFTER_MS], now_ms)
        recent_ms = now_ms - limits.SPLIT_EVIDENCE_MS
        window_ms = now_ms - limits.SPLIT_LOSS_WINDOW_MS
        self.reports = {node: report for node, report in self.reports.items() if report.heard_at_ms > recent_ms}
        self.silent_since_ms = {node: at_ms for node, at_ms in self.silent_since_ms.items() if at_ms > window_ms}
        self._update_missing(now_ms)
        if cause := self._disagreement_message(now_ms) or self._loss_message():
            self._calm_since_ms = None
            if not self.alarm:
                self.alarmed_ms = now_ms
                self.alarms += 1
            self.alarm = cause
        elif self._calm_since_ms is None:
            self._calm_since_ms = now_ms
        elif now_ms - self._calm_since_ms >= limits.SPLIT_CLEARS_MS:
            self.alarm = ""

    def _update_missing(self, now_ms: int) -> None:
        """Update `missing`, which is non-empty only after a large share of the shard went silent together."""
        silent_nodes = self.silent_since_ms.keys() - self.last_gossip_ms.keys()
        self.missing -= self.last_gossip_ms.keys()
        if len(silent_nodes) >= limits.SPLIT_LOSS_MIN and self._is_large_share(silent_nodes):
            self.missing = self.missing | silent_nodes
            self._missed_ms = now_ms
        elif now_ms - self._missed_ms >= limits.SPLIT_LOSS_FORGOTTEN_MS or not self._is_large_share(self.missing):
            self.missing = set()

    def _is_large_share(self, silent: set[NodeId]) -> bool:
        return len(silent) * limits.SPLIT_LOSS_SHARE >= len(silent) + len(self.last_gossip_ms)

    def _disagreement_message(self, now_ms: int) -> str:
        """Return an alarm message if enough nodes have disagreed with our view for long enough, or else an empty
        string.
        """
        since = [report.differs_since_ms for report in self.reports.values()]
        disagreeing = sum(at_ms is not None and now_ms - at_ms >= limits.SPLIT_PERSISTS_MS for at_ms in since)
        if disagreeing < max(1, min(limits.SPLIT_DIFFERING_MIN, len(since))) or disagreeing * limits.SPLIT_SHARE < len(
            since
        ):
            return ""
        return (
            f"{disagreeing} of {len(since)} nodes in this gossip shard have seen different peers than this node "
            f"for {limits.SPLIT_PERSISTS_MS // 1000} s"
        )

    def _loss_message(self) -> str:
        total = len(self.missing) + len(self.last_gossip_ms)
        window_s = limits.SPLIT_LOSS_WINDOW_MS // 1000
        message = (
            f"{len(self.missing)} of {total} nodes in this gossip shard stopped sending heartbeats within {window_s} s"
        )
        return message if self.missing else ""

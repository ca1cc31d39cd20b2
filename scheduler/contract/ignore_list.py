"""Pure rules for temporarily ignoring peers that wasted our time. Buyers and workers apply the same rules."""

from __future__ import annotations

from dataclasses import dataclass, field

from ...protocol.bounded_dict import BoundedDict
from ...protocol.limits.trade import EMPTY_AWARDS_MAX, IGNORED_MAX, IGNORED_S
from ...protocol.units import NodeId


@dataclass(slots=True)
class IgnoreList:
    """The peers that are currently ignored, and each peer's count of consecutive failed awards."""

    _until_ms: BoundedDict[NodeId, int] = field(default_factory=lambda: BoundedDict(IGNORED_MAX))
    _failures: BoundedDict[NodeId, tuple[int, int]] = field(default_factory=lambda: BoundedDict(IGNORED_MAX))

    def remaining_s(self, node: NodeId, now_ms: int) -> int:
        """Return the seconds for which `node` remains ignored, or 0."""
        return max(0, -(-(self._until_ms.get(node, now_ms) - now_ms) // 1_000))

    def nodes(self, now_ms: int) -> frozenset[NodeId]:
        return frozenset(node for node, until_ms in self._until_ms.items() if until_ms > now_ms)

    def ignore(self, node: NodeId, now_ms: int, for_s: float = IGNORED_S) -> None:
        """Ignore a peer for `for_s` seconds, because it lied or withheld data."""
        self._failures.pop(node, None)
        self._until_ms[node] = now_ms + int(1_000 * for_s)

    def record_failure(self, node: NodeId, now_ms: int, began_ms: int | None = None) -> None:
        """Count a failed award, and ignore the peer after EMPTY_AWARDS_MAX failures in a row.

        Awards that were already in progress at the previous failure are not counted, since a single crash ends them
        all.
        """
        count, failed_ms = self._failures.get(node, (0, -1))
        if count and began_ms is not None and began_ms < failed_ms:
            return
        self._failures[node] = count + 1, now_ms
        if count + 1 >= EMPTY_AWARDS_MAX:
            self.ignore(node, now_ms)

    def record_success(self, node: NodeId) -> None:
        self._failures.pop(node, None)


class NobodyIgnored(IgnoreList):
    """The list of a worker in a group, where a failed award is an accident."""

    def ignore(self, node: NodeId, now_ms: int, for_s: float = IGNORED_S) -> None:
        """Do nothing."""

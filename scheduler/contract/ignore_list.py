"""Whom to leave alone for a while: buyers and workers by whom we lost time. Both sides keep to the same rule. Pure."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field

from ...protocol.bounded_dict import BoundedDict
from ...protocol.limits.trade import EMPTY_AWARDS_MAX, IGNORED_MAX, IGNORED_S
from ...protocol.units import NodeId


@dataclass(slots=True)
class IgnoreList:
    _until_ms: BoundedDict[NodeId, int] = field(default_factory=lambda: BoundedDict(IGNORED_MAX))
    _empty: BoundedDict[NodeId, tuple[int, int]] = field(default_factory=lambda: BoundedDict(IGNORED_MAX))

    def left_s(self, node: NodeId, now_ms: int) -> int:
        return max(0, -(-(self._until_ms.get(node, now_ms) - now_ms) // 1_000))

    def nodes(self, now_ms: int) -> frozenset[NodeId]:
        return frozenset(node for node, until_ms in self._until_ms.items() if until_ms > now_ms)

    def spare(self, nodes: Collection[NodeId], now_ms: int) -> None:
        """Ignore none of them if that would be all: what has failed them may be one server behind them."""
        if self.nodes(now_ms).issuperset(nodes):
            for node in nodes:
                self._until_ms.pop(node, None)

    def at_fault(self, node: NodeId, now_ms: int, for_s: float = IGNORED_S) -> None:
        """It has deceived or starved us."""
        self._empty.pop(node, None)
        self._until_ms[node] = now_ms + int(1_000 * for_s)

    def came_to_nothing(self, node: NodeId, now_ms: int, began_ms: int | None = None) -> None:
        """An award led to nothing, which can happen: EMPTY_AWARDS_MAX times without a success between them. Awards that
        had begun when the last one failed count as one, since one crash ends them all."""
        count, failed_ms = self._empty.get(node, (0, -1))
        if count and began_ms is not None and began_ms < failed_ms:
            return
        self._empty[node] = count + 1, now_ms
        if count + 1 >= EMPTY_AWARDS_MAX:
            self.at_fault(node, now_ms)

    def went_well(self, node: NodeId) -> None:
        self._empty.pop(node, None)

"""From whom somebody buys, where that is not just whoever bids best."""

from __future__ import annotations

from dataclasses import dataclass

from ...protocol.units import NodeId


@dataclass(frozen=True, slots=True)
class Sellers:
    """Empty: anybody."""

    only: frozenset[NodeId] = frozenset()  # if there are any
    but: frozenset[NodeId] = frozenset()
    first: tuple[NodeId, ...] = ()  # whichever of them bids; everybody else comes after, the best bid first

    def admit(self, node: NodeId) -> bool:
        """Whether its bid counts."""
        return node not in self.but and (not self.only or node in self.only)

    def turn(self, node: NodeId) -> int:
        """Its place in the order that was asked for."""
        return self.first.index(node) if node in self.first else len(self.first)


ANYBODY = Sellers()

"""From whom somebody buys, where that is not just whoever bids best."""

from __future__ import annotations

from dataclasses import dataclass

from ....protocol.units import NodeId


@dataclass(frozen=True, slots=True)
class Sellers:
    """Empty: anybody."""

    only: frozenset[NodeId] = frozenset()  # if there are any
    but: frozenset[NodeId] = frozenset()
    first: tuple[NodeId, ...] = ()  # whichever of them bids; everybody else comes after, the best bid first
    last: frozenset[NodeId] = frozenset()  # who win only where nobody else bids
    proven_first: bool = False  # workers that were paid before go before those that never were

    def admit(self, node: NodeId) -> bool:
        """Whether its bid counts."""
        return node not in self.but and (not self.only or node in self.only)

    @property
    def has_preference(self) -> bool:
        """Whether the ranking of bids alone does not decide."""
        return bool(self.first or self.last or self.proven_first)

    def turn(self, node: NodeId, *, is_proven: bool = True) -> tuple[int, bool, bool]:
        """Its place in the order that was asked for."""
        place = self.first.index(node) if node in self.first else len(self.first)
        return place, node in self.last, self.proven_first and not is_proven


ANYBODY = Sellers()

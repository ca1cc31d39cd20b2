"""A buyer's restrictions and preferences on which nodes may win its auction."""

from __future__ import annotations

from dataclasses import dataclass

from ....protocol.units import NodeId


@dataclass(frozen=True, slots=True)
class Sellers:
    """Filters and reorders the bidders of an auction. By default every node is admitted, and the best bid wins."""

    only: frozenset[NodeId] = frozenset()  # If not empty, only these nodes are admitted.
    but: frozenset[NodeId] = frozenset()  # These nodes are excluded.
    first: tuple[NodeId, ...] = ()  # These nodes rank before all others, in this order.
    last: frozenset[NodeId] = frozenset()  # These nodes win only if no other node bids.
    proven_first: bool = False  # Whether workers with a paid claim rank before those without.
    failed: frozenset[NodeId] = frozenset()  # These nodes are excluded, because a claim from their home has failed.

    def admit(self, node: NodeId) -> bool:
        """Return whether bids from `node` are considered."""
        return node not in self.but and node not in self.failed and self.is_wanted(node)

    def is_wanted(self, node: NodeId) -> bool:
        """Return whether the job is meant for `node`, even if that node has been excluded since."""
        return not self.only or node in self.only

    @property
    def has_preference(self) -> bool:
        """Whether any preference can override the ranking of the bids."""
        return bool(self.first or self.last or self.proven_first)

    def turn(self, node: NodeId, *, is_proven: bool = True) -> tuple[int, bool, bool]:
        """Return the sort key that orders a node by the buyer's preferences."""
        position = self.first.index(node) if node in self.first else len(self.first)
        return position, node in self.last, self.proven_first and not is_proven


ANYBODY = Sellers()

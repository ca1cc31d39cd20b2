"""All lines for one model. Those that were bought for different choices are kept apart, and lent where none is lost."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from ...client.asking import Served
from ...protocol.inference import InferTask
from ...protocol.units import NodeId
from ...scheduler.sale.sellers import Sellers
from .lines import Line, Lines


@dataclass(slots=True)
class Pools:
    """By who may answer, and whether that is to be the fastest."""

    _lines: dict[tuple[frozenset[NodeId], bool], Lines] = field(default_factory=dict)

    def of(self, sellers: Sellers) -> Lines:
        """For this choice."""
        return self._lines.setdefault((sellers.only, bool(sellers.first)), Lines())

    def take(self, task: InferTask, served: Served) -> Line | None:
        """A free line to whoever is to answer. One of another choice will do if it leads to whom this one would have,
        or if every node that serves the model has a line: who keeps a place for us may have no other to sell."""
        lines, sellers = self.of(served.sellers), served.sellers
        if (line := lines.take(task, sellers)) is not None:
            return line
        others = [one for one in self._lines.values() if one is not lines]
        if not served.nodes.keys() <= lines.workers.union(*(one.workers for one in others)):
            if not sellers.only and not sellers.first:
                return None
            sellers = replace(sellers, only=frozenset(sellers.first[:1]) or sellers.only)
        for other in others:
            if (line := other.take(task, sellers)) is not None:
                other.lend(line, lines)
                return line
        return None

    def tell(self) -> None:
        """Wake all who wait for a line."""
        for lines in self._lines.values():
            lines.tell()

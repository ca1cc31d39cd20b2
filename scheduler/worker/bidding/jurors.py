"""Pure functions that count the jurors who could approve a contract's claims."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from ....protocol.contract.accounts import JurorRegistry, Terms
from ....protocol.contract.draw import capable_jurors, majority, min_online_drawn
from ....protocol.units import NodeId

IsLive = Callable[[NodeId, int], bool]
"""Returns whether a node is presumed online and has the given free disk space in MB."""
LANDS_WITHIN_SLOTS = 150  # a registration that expires sooner may not count for the claim


@dataclass(frozen=True, slots=True)
class JurorCount:
    """The number of jurors capable of verifying a contract.

    `registered` counts all that could be selected, `lasting` those whose registration will outlast the claim's
    confirmation, and `live` those that are online.
    """

    registered: int
    lasting: int
    live: int

    def lacking(self, quorum: int) -> int:
        """Return how many more jurors must be online to form a majority, or to guarantee the agreed `quorum` in any
        jury.
        """
        for_majority = majority(self.registered) - self.live
        return min(for_majority, quorum - min_online_drawn(self.live, self.registered)) if quorum else for_majority

    def can_approve(self, terms: Terms) -> bool:
        """Return whether a jury can be selected and enough of the candidates are online."""
        return not terms.min_jury or (self.lasting >= terms.min_jury and self.lacking(terms.quorum) <= 0)

    def shortage_text(self, min_jurors: int) -> str:
        """Say why a node that needs `min_jurors` besides itself does not bid."""
        if self.live < min_jurors:
            online = {0: "none is", 1: "1 is"}.get(self.live, f"{self.live} are")
            return f"a jury needs {min_jurors} provider{'s' * (min_jurors > 1)} besides the worker, and {online} online"
        return f"{self}, which may be too few for a jury's majority"

    def __str__(self) -> str:
        if not self.registered:
            return "no capable juror is online"
        return f"{self.live} of {self.registered} capable jurors are online"


def count_jurors(
    registry: JurorRegistry, slot: int, terms: Terms, is_live: IsLive, *parties: NodeId, ahead: int = 0
) -> JurorCount:
    """Count the jurors for a claim made `ahead` slots after `slot`, excluding the contract's `parties`.

    Offline jurors whose registration expires before then are not counted.
    """
    capable_later = capable_jurors(registry, slot + 1 + ahead, terms.memory_mb, *parties)
    capable = capable_jurors(registry, slot + 1, terms.memory_mb, *parties)
    capable = {key for key in capable if key in capable_later or is_live(key, 0)}
    lasting = {entry.key for entry in registry.places if entry.until > slot + LANDS_WITHIN_SLOTS} & capable
    return JurorCount(len(capable), len(lasting), sum(is_live(key, terms.fetch_mb) for key in capable))

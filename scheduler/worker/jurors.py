"""Counts the jurors that could approve a contract's claims. Pure."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from ...protocol.contract.accounts import JurorRegistry, Terms
from ...protocol.contract.draw import capable_jurors, majority, surely_drawn
from ...protocol.units import NodeId

IsLive = Callable[[NodeId, int], bool]
"""Whether a node is online, as far as we can know, and has so many MB of disk."""
LANDS_WITHIN_SLOTS = 150  # a registration that expires sooner may not count for the claim


@dataclass(frozen=True, slots=True)
class JurorCount:
    """The capable jurors of a contract: all that could be drawn, those that surely stay so, and the live ones."""

    registered: int
    lasting: int
    live: int

    def lacking(self, quorum: int) -> int:
        """How many more must be online: a majority of the candidates, or enough for a signed `quorum` in any draw."""
        for_majority = majority(self.registered) - self.live
        return min(for_majority, quorum - surely_drawn(self.live, self.registered)) if quorum else for_majority

    def can_approve(self, terms: Terms) -> bool:
        """Whether a jury can be seated, and enough of the candidates are alive."""
        return not terms.min_jury or (self.lasting >= terms.min_jury and self.lacking(terms.quorum) <= 0)

    def __str__(self) -> str:
        return f"{self.live} of {self.registered} capable jurors are online"


def count_jurors(
    roll: JurorRegistry, slot: int, terms: Terms, is_live: IsLive, *parties: NodeId, ahead: int = 0
) -> JurorCount:
    """For a claim after `slot`. If that is some slots `ahead`, absent jurors whose registrations end sooner do not
    count."""
    later = capable_jurors(roll, slot + 1 + ahead, terms.memory_mb, *parties)
    capable = capable_jurors(roll, slot + 1, terms.memory_mb, *parties)
    capable = {key for key in capable if key in later or is_live(key, 0)}
    lasting = {one.key for one in roll.places if one.until > slot + LANDS_WITHIN_SLOTS} & capable
    return JurorCount(len(capable), len(lasting), sum(is_live(key, terms.fetch_mb) for key in capable))

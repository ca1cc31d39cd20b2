"""The latency model of the simulated network.

Round-trip times are typical medians between the data centres of large cloud operators, in rounded milliseconds.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import lru_cache
from math import log
from random import Random

from ..protocol.units import NodeId

REGIONS = ("eu-west", "eu-north", "us-east", "us-west", "sa-east", "ap-south", "ap-northeast", "ap-southeast")
_ROUND_TRIPS_MS = (
    # euw  eun  use  usw  sae  aps  apne apse
    (2, 35, 75, 140, 180, 120, 210, 170),
    (35, 2, 105, 165, 210, 140, 240, 185),
    (75, 105, 2, 65, 115, 190, 150, 215),
    (140, 165, 65, 2, 175, 220, 105, 165),
    (180, 210, 115, 175, 2, 300, 255, 320),
    (120, 140, 190, 220, 300, 2, 125, 60),
    (210, 240, 150, 105, 255, 125, 2, 70),
    (170, 185, 215, 165, 320, 60, 70, 2),
)


@lru_cache(maxsize=len(REGIONS) ** 2)
def one_way_s(region: str, other: str) -> float:
    """Return half the round-trip time between two regions, in seconds."""
    return _ROUND_TRIPS_MS[REGIONS.index(region)][REGIONS.index(other)] / 2000


@dataclass(slots=True)
class Geography:
    """The region and link quality of each node. `slow` holds a factor by which a node's delays are multiplied."""

    jitter: float = 0.0
    region: dict[NodeId, str] = field(default_factory=dict)
    slow: dict[NodeId, float] = field(default_factory=dict)
    _base_latency_s: dict[tuple[NodeId, NodeId], float] = field(default_factory=dict)

    def latency(self, sender: NodeId, receiver: NodeId, rng: Random) -> float:
        """Return a random one-way delay in seconds: the regions' latency, scaled by slow links and exponential jitter.

        Each gossip message draws its own jitter, so messages can be reordered.
        """
        base = self._base_latency_s.get((sender, receiver))
        if base is None:
            base = one_way_s(self.region.get(sender, REGIONS[0]), self.region.get(receiver, REGIONS[0]))
            base *= max(self.slow.get(sender, 1.0), self.slow.get(receiver, 1.0))
            self._base_latency_s[sender, receiver] = base
        return base * (1.0 - log(1.0 - rng.random()) * self.jitter) if self.jitter else base

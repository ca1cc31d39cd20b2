"""The library draws from Python's one generator, which belongs to the program that uses the network: whoever seeds it
would have its peers chosen predictably, and whoever counts on its state would find it moved."""

from __future__ import annotations

from random import SystemRandom

from . import quiet as libp2p_quiet  # noqa: F401 -- before anything of libp2p
from .attributes import Patches

# isort: split

import libp2p.network.swarm as swarm_module
import libp2p.pubsub.gossipsub as gossipsub_module
import libp2p.pubsub.pubsub as pubsub_module


def own_chance(patches: Patches) -> None:
    """Modules that draw get the system's generator instead, which has the same methods."""
    for module in (swarm_module, gossipsub_module, pubsub_module):
        patches.set(module, "random", SystemRandom())

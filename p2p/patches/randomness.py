"""Keeps py-libp2p from using Python's global random generator, which belongs to the user's program.

Otherwise seeding it would make the choice of peers predictable, and network activity would change the program's random
numbers.
"""

from __future__ import annotations

from random import SystemRandom

from . import quiet as libp2p_quiet  # noqa: F401 -- before anything of libp2p
from .attributes import Patches

# isort: split

import libp2p.network.swarm as swarm_module
import libp2p.pubsub.gossipsub as gossipsub_module
import libp2p.pubsub.pubsub as pubsub_module


def use_system_random(patches: Patches) -> None:
    """Replace the `random` module in the library's modules with a `SystemRandom`, which has the same methods.

    The library's swarm and pubsub draw from the global generator. This can go when they have a generator of their own.
    """
    for module in (swarm_module, gossipsub_module, pubsub_module):
        patches.set(module, "random", SystemRandom())

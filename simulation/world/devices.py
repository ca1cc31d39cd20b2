"""Gives simulated devices their lasting flaws, and injects their temporary faults.

- Lasting flaws are steps that take 0.8 to 1.6 times as long as expected, shared devices, and a third of the devices
  failing with CUDA graphs.
- Temporary faults are a fivefold slowdown, a killed process, a device error that corrupts the last checkpoint, no free
  memory, and a full disk.

Jurors have no lasting flaws, and the chain's and the buyers' disks never fill up.
"""

from __future__ import annotations

from random import Random
from typing import assert_never

import trio

from ...executor.inprocess.device import SharedMemory
from ...protocol.ports.compute import ComputeMode
from ..plan import MachineFaultKind, has_faulty_machine
from .world import Peer, World

LASTING_SLOWDOWN = (0.8, 1.6)
BUSY_SLOWDOWN = 5.0
LAUNCHES_S = (0.02, 0.13)
LOAD_S = (1.0, 40.0)
WORKING_MODE_WEIGHTS = (4, 1, 1)  # How often each ComputeMode is the first one that works on a device.
SIBLING_SHARE = 0.25


def add_flaws(peer: Peer, rng: Random) -> None:
    """Give a device another speed than it bids, launch overhead, limited memory, and perhaps modes that fail."""
    device = peer.compute.device
    device.slowdown = rng.uniform(*LASTING_SLOWDOWN)
    device.launches_s = rng.uniform(*LAUNCHES_S)
    device.memory = SharedMemory(peer.compute.memory_mb)
    device.fail_below(rng.choices(list(ComputeMode), WORKING_MODE_WEIGHTS)[0])


def add_planned_flaws(world: World) -> None:
    """Add the flaws and load times of the plan's faulty machines. Some share the previous one's memory."""
    previous: Peer | None = None
    for number, peer in enumerate(world.peers):
        if not has_faulty_machine(world.plan, number):
            continue
        rng = Random(f"{world.plan.seed}/flaws/{number}")
        add_flaws(peer, rng)
        peer.compute.device.load_s = rng.uniform(*LOAD_S)
        if previous is not None and rng.random() < SIBLING_SHARE:
            peer.compute.memory_mb = previous.compute.memory_mb
            peer.compute.device.memory = previous.compute.device.memory
        previous = peer


async def inject_fault(world: World, peer: Peer, kind: MachineFaultKind, lasts_s: float) -> None:
    """Inject one fault, and return when it is over. A kill and a device error take no time."""
    device = peer.compute.device
    world.trace.event(kind, peer.name)
    match kind:
        case "killed process":
            device.kill_processes()
        case "device error":
            device.fail_once()
        case "slowdown":
            device.slowdown *= BUSY_SLOWDOWN
            await trio.sleep(lasts_s)
            device.slowdown /= BUSY_SLOWDOWN
        case "held memory":
            memory = device.memory = device.memory or SharedMemory(peer.compute.memory_mb)
            memory.other_programs_mb += memory.total_mb
            await trio.sleep(lasts_s)
            memory.other_programs_mb -= memory.total_mb
        case "full disk":
            device.disk.is_full = True
            await trio.sleep(lasts_s)
            device.disk.is_full = False
        case unknown:
            assert_never(unknown)

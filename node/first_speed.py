"""Measures the CPU of a group's new node as it starts, since its first quote follows within seconds.

`measure_cpu` waits for an idle minute. Until then, a node would announce the reference throughput of one slow core.
"""

from __future__ import annotations

from contextlib import suppress

import trio

from ..executor.device.determinism import CpuSettings
from ..protocol.errors import DeviceFailed, TransientError
from ..protocol.limits.trade import REFERENCE_MFLOP_PER_S
from ..protocol.slots import main_slot
from ..scheduler.node import Node
from .qualification import measure_throughput

TIMEOUT_S = 30.0


async def measure_new_node(node: Node, cpu_settings: CpuSettings) -> None:
    """Measure and announce the main slot's throughput, unless it is known."""
    slot = main_slot(node.compute.slots)
    throughput = node.leaser.throughput_of(slot)
    is_known = throughput.baseline("float32") != REFERENCE_MFLOP_PER_S
    if is_known or slot.kind != "cpu" or node.offers.paused:
        return
    with trio.move_on_after(TIMEOUT_S), suppress(DeviceFailed, TransientError):  # `measure_cpu` tries again.
        throughput.measured(await measure_throughput(node.compute, slot, cpu_settings))
        await node.presence.announce_capability()

"""The interface through which an extension adds checks to `cyxnode doctor --gpu`."""

from __future__ import annotations

from collections.abc import Awaitable, Iterator

from ...executor.local_slots import SlotPlan
from ...protocol.problems import Problem
from ...protocol.slots import DeviceSlot

NamedCheck = tuple[str, Awaitable[tuple[bool | None, str | Problem]]]
"""The name of a check, and its `Outcome`."""


class GpuChecks:
    """Checks that an extension's own use of the GPU works."""

    def on_slot(self, slot: DeviceSlot) -> Iterator[NamedCheck]:
        """Yield the checks that run on an open slot, before those of training."""
        yield from ()

    def on_free_gpu(self, plan: SlotPlan) -> Iterator[NamedCheck]:
        """Yield the checks that need all of the GPU's memory, and so run after the slot is closed."""
        yield from ()

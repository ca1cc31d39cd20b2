"""Reads a model's files into RAM and verifies them before a trial or a verification needs them.

That is all of a model's loading that depends only on its files. A sandboxed process maps the same page cache, so it
does not wait for the disk. The graph, quantization and the upload to a GPU need the order, and stay in that process.

Checking and mapping the 269 MB of SmolLM2-135M-Instruct then takes 0.03 s instead of 1.4 to 1.6 s. These are medians of
five runs of `BlobStore.lend` followed by a read of each mapped page, on a virtual machine with a 2 GHz Xeon.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

import trio

from ...protocol.limits.data import PRELOADS_WAITING_MAX
from ...protocol.limits.shared import MICRO
from ...protocol.ports.machine import Blobs
from ...protocol.slots import DeviceSlot

StoredFile = tuple[Blobs, str]  # a store or one of its namespaces, and a CID in it


def spare_ram_bytes(
    slots: Iterable[DeviceSlot], is_paused: Callable[[DeviceSlot], object], has_job: Callable[[DeviceSlot], bool]
) -> int:
    """Return the RAM that a new job could have on this machine now.

    A job reserves its RAM after its first steps. Until then it may need all that its slot has.
    """
    usable_slots = (slot for slot in slots if not (slot.host or slot.failure or is_paused(slot)))
    return MICRO * max((slot.ram_mb for slot in usable_slots if slot.reserved_ram_mb or not has_job(slot)), default=0)


@dataclass(slots=True)
class Preloader:
    """Loads one model at a time. `spare_bytes` returns the RAM that it may fill, and is read again as it proceeds."""

    spare_bytes: Callable[[], int]
    _lock: trio.Lock = field(default_factory=trio.Lock)

    async def load(self, files: Sequence[StoredFile]) -> None:
        """Load as much of the files as fits, skipping those that are not stored."""
        if self._lock.statistics().tasks_waiting >= PRELOADS_WAITING_MAX:
            return
        loaded_bytes = 0

        def take_ram(count: int) -> bool:
            nonlocal loaded_bytes
            loaded_bytes += count  # The page cache counts as free, so `spare_bytes` does not fall by this.
            return loaded_bytes <= self.spare_bytes()

        async with self._lock:
            for blobs, cid in files:
                await blobs.preload(cid, take_ram)

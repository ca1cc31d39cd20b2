"""A worker's checkpoints: whole states in the slots of one scratch file.

They are evenly spaced, at multiples of a power of two. When the file is full the spacing doubles and every second
checkpoint goes, so a job that is stopped early has them as evenly as one that runs to its end. The last state and
states rebuilt for jurors are kept too, and so are the states that the buyer has ordered.
"""

from __future__ import annotations

import errno
import mmap
import os
import tempfile
import threading
import time
import weakref
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from ...common.files import write_at
from ...protocol.errors import ExecutionFailed
from ...protocol.limits.verification import CHECKPOINTS_MAX, CHECKPOINTS_MIN, REBUILT_KEPT

Pieces = Iterable[bytes | memoryview]
CPU_INTERVAL_S_PER_GB, GPU_INTERVAL_S_PER_GB = 16.0, 4.0
"""Least time between two checkpoints, for each GB of state. On a CPU writing takes time from the steps, and this keeps
it to about 3 % where no core is free; a GPU goes on meanwhile, and the disk only has to keep up."""
_SLOTS_MIN = 2  # the last state, and one that is rebuilt
_FULL = errno.ENOSPC, errno.EDQUOT, errno.EFBIG


@dataclass(frozen=True, slots=True)
class Scratch:
    """An open file that nobody else uses, and how large it may grow. Without a descriptor a temporary file serves.
    Checkpoints begin at the offset `start`, a multiple of the page size."""

    bytes_max: int
    descriptor: int | None = None
    start: int = 0


class Checkpoints:
    """The stored states of an instalment of `units` steps from `first_step` on. The order has the first state.

    The states after the `pinned` steps are never thinned out, as far as the disk has room; others have to be replayed.
    `due` and `write` may be called from different threads; all else comes after the last `write`.
    """

    def __init__(
        self,
        scratch: Scratch,
        *,
        first_step: int,
        units: int,
        state_bytes: int,
        on_cpu: bool = True,
        pinned: Sequence[int] = (),
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._file = scratch.descriptor if scratch.descriptor is not None else self._temporary()
        self._first = first_step
        self._units = units
        self._state_bytes = state_bytes
        self._stride = max(1, -(-state_bytes // mmap.ALLOCATIONGRANULARITY)) * mmap.ALLOCATIONGRANULARITY
        self._start, fitting = scratch.start, (scratch.bytes_max - scratch.start) // self._stride
        spare = max(0, fitting - min(units + 1, CHECKPOINTS_MIN + 1 + REBUILT_KEPT))
        self._pinned = frozenset(pinned[:spare])
        self._slots = max(_SLOTS_MIN, min(fitting, CHECKPOINTS_MAX + 1 + REBUILT_KEPT + len(self._pinned)))
        self._interval_s = state_bytes / 1e9 * (CPU_INTERVAL_S_PER_GB if on_cpu else GPU_INTERVAL_S_PER_GB)
        self._clock = clock
        self._began_s = clock()
        self._spacing = 1
        self._settled = False
        self._kept: dict[int, int] = {}
        """Slots by step."""
        self._rebuilt: dict[int, int] = {}
        """The same of rebuilt states, the least recently used one first."""
        self._lock = threading.Lock()

    def _temporary(self) -> int:
        with tempfile.TemporaryFile() as file:
            descriptor = os.dup(file.fileno())
        weakref.finalize(self, os.close, descriptor)
        return descriptor

    @property
    def _capacity(self) -> int:
        """Checkpoints that leave room for the last state, and for pinned and rebuilt ones."""
        slots = max(_SLOTS_MIN, self._slots - len(self._pinned))
        return slots - 1 - min(REBUILT_KEPT, slots // 2)

    def recover(self, step_of: Callable[[memoryview], int | None]) -> Generator[None, None, int]:
        """Take over the states that an earlier process has left in the file; returns the latest step among them, or
        the first step. `step_of` tells which state some bytes are, if any. Yields between states."""
        size = os.fstat(self._file).st_size
        for slot in range(self._slots):
            if self._offset(slot) + self._state_bytes > size:
                break
            if (step := step_of(self._map(slot))) is not None:
                self._kept.setdefault(step, slot)
            yield
        latest = max(self._kept, default=self._first)
        if len(self._kept.keys() - self._pinned) > self._capacity and latest not in self._pinned:
            self._rebuilt[latest] = self._kept.pop(latest)  # it has to outlast the thinning
        self._thin(self._capacity)
        return latest

    def due(self, step: int) -> bool:
        """Whether the state after `step` steps should be written. Ask once for each step, in order."""
        return self._is_spaced(step) or step in self._pinned

    def _is_spaced(self, step: int) -> bool:
        done = step - self._first
        if done % self._spacing or not self._capacity:
            return False
        if not self._settled:
            # write nothing that would be thinned out again
            if self._clock() - self._began_s < self._interval_s or self._units > self._capacity * self._spacing:
                self._spacing *= 2
                return False
            self._settled = True
        return True

    def write(self, step: int, pieces: Pieces) -> None:
        """Store a checkpoint that is `due`: the bytes of the state's parts, in order. A full disk makes them fewer."""
        with self._lock:
            if step not in self._pinned:
                self._thin(self._capacity - 1)
                if (step - self._first) % self._spacing or not self._capacity:
                    return
            slot = self._free_slot()
            if self._store(slot, pieces):
                self._kept[step] = slot
            else:
                self._slots, self._pinned = max(_SLOTS_MIN, slot), frozenset()
                self._thin(self._capacity)

    def end(self, step: int, pieces: Callable[[], Pieces]) -> None:
        """Store the last state. Raises ExecutionFailed when the disk has no room even for that."""
        with self._lock:
            if step in self._rebuilt:
                self._kept[step] = self._rebuilt.pop(step)
            if step not in self._kept:
                self._kept[step] = self._force(pieces)

    def add_rebuilt(self, step: int, pieces: Callable[[], Pieces]) -> None:
        """Store a state that was rebuilt, if need be in the place of the one that was not used for longest."""
        self._rebuilt[step] = self._force(pieces)

    def nearest(self, step: int) -> int | None:
        """The latest stored state that is not later than `step`."""
        return max((at for at in (*self._kept, *self._rebuilt) if at <= step), default=None)

    def locate(self, step: int) -> tuple[int, int] | None:
        """The step and the file offset of the latest checkpoint that is not later than `step`. It may be called while
        another thread writes, and does not wait for that."""
        found = max(((at, slot) for at, slot in self._kept.copy().items() if at <= step), default=None)
        return found and (found[0], self._offset(found[1]))

    def read(self, step: int) -> memoryview:
        """The bytes of a stored state, mapped from the file. They hold until another state is stored."""
        if step in self._rebuilt:
            self._rebuilt[step] = self._rebuilt.pop(step)
        return self._map((self._kept | self._rebuilt)[step])

    def _offset(self, slot: int) -> int:
        return self._start + slot * self._stride

    def _map(self, slot: int) -> memoryview:
        offset = self._offset(slot)
        try:
            return memoryview(mmap.mmap(self._file, self._state_bytes, access=mmap.ACCESS_READ, offset=offset))
        except OSError as error:
            raise ExecutionFailed(f"a checkpoint cannot be read: {error}") from None

    def _thin(self, most: int) -> None:
        while len(self._kept.keys() - self._pinned) > max(0, most):
            self._spacing *= 2
            self._kept = {
                at: slot
                for at, slot in self._kept.items()
                if (at - self._first) % self._spacing == 0 or at in self._pinned
            }

    def _free_slot(self) -> int:
        """The lowest one, so that space which the disk has given once is used again."""
        used = {*self._kept.values(), *self._rebuilt.values()}
        return next(slot for slot in range(len(used) + 1) if slot not in used)

    def _force(self, pieces: Callable[[], Pieces]) -> int:
        """The slot to which a state was written, whatever had to go for it."""
        while True:
            slot = self._free_slot()
            if slot < self._slots and self._store(slot, pieces()):
                return slot
            self._slots = min(self._slots, slot)
            stored = self._rebuilt or self._kept
            if not stored:
                raise ExecutionFailed(
                    f"not enough disk space for a checkpoint of {self._state_bytes / 1000000.0:.0f} MB"
                )
            del stored[next(iter(stored))]

    def _store(self, slot: int, pieces: Pieces) -> bool:
        """False when the disk is full."""
        start = offset = self._offset(slot)
        try:
            for piece in pieces:
                rest = memoryview(piece)
                while rest:
                    written = write_at(self._file, rest, offset)
                    rest = rest[written:]
                    offset = offset + written
        except OSError as error:
            if error.errno not in _FULL:
                raise ExecutionFailed(f"a checkpoint cannot be written: {error}") from None
            if slot > max((*self._kept.values(), *self._rebuilt.values()), default=-1):
                with suppress(OSError):
                    os.ftruncate(self._file, start)  # the node needs what is left for the result
            return False
        assert offset - start == self._state_bytes, "the data is not a valid checkpoint"
        return True

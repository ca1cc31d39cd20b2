"""Stores a worker's checkpoints in the fixed-size slots of one scratch file.

Checkpoints are evenly spaced, at multiples of a power of two. When the file is full, the spacing doubles and every
second checkpoint is dropped, so they stay evenly spaced even if the job stops early. The file also holds the final
state, states rebuilt for jurors, and the checkpoints that the buyer ordered.

The evidence for every claim includes the state before the last step, so that state is stored instead of replayed. It
takes one of the slots for rebuilt states. A job that stops early has overwritten it by then, and replays it.

Checkpoints need no `fsync`, because each is checked against its hash after a restart.
"""

from __future__ import annotations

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
from ...protocol.errors import DiskFull, ExecutionFailed
from ...protocol.limits.verification import CHECKPOINTS_MAX, CHECKPOINTS_MIN, REBUILT_KEPT
from ..device.failures import write_failure

Pieces = Iterable[bytes | memoryview]
# The minimum time between checkpoints, per GB of training state.
CPU_INTERVAL_S_PER_GB = 16.0  # Writing competes with training; this limits it to about 3 % if no core is free.
GPU_INTERVAL_S_PER_GB = 4.0  # A GPU keeps training during a write, so the disk only has to keep up.
_SLOTS_MIN = 2  # the last state, and one that is rebuilt


@dataclass(frozen=True, slots=True)
class Scratch:
    """An exclusively owned scratch file and its size limit.

    Without a descriptor, a temporary file is used. Checkpoints begin at offset `start`, a multiple of the page size.
    """

    bytes_max: int
    descriptor: int | None = None
    start: int = 0


class Checkpoints:
    """The checkpoints of an instalment of `units` steps that starts at `first_step`. The initial state comes with the
    order. Checkpoints of `pinned` steps are never dropped while the disk has space; other states may have to be
    replayed.

    `due` and `write` may be called from different threads. States may be read or added in other ways only after the
    last `write`.
    """

    _serves_jurors = True

    def __init__(
        self,
        scratch: Scratch,
        *,
        first_step: int,
        units: int,
        state_bytes: int,
        on_cpu: bool = True,
        pinned: Sequence[int] = (),
        elapsed_s: float = 0.0,  # the time that the instalment's steps have taken already
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._file = scratch.descriptor if scratch.descriptor is not None else self._open_temporary()
        self._first_step = first_step
        self._units = units
        self._state_bytes = state_bytes
        self._stride = max(1, -(-state_bytes // mmap.ALLOCATIONGRANULARITY)) * mmap.ALLOCATIONGRANULARITY
        self._start = scratch.start
        padding_bytes = self._stride - state_bytes  # The last slot of a file has none.
        available_slots = (scratch.bytes_max - scratch.start + padding_bytes) // self._stride
        spare = max(0, available_slots - min(units + 1, CHECKPOINTS_MIN + 1 + REBUILT_KEPT))
        self._pinned = frozenset(pinned[:spare])
        self._slots = max(_SLOTS_MIN, min(available_slots, CHECKPOINTS_MAX + 1 + REBUILT_KEPT + len(self._pinned)))
        if available_slots == 1:
            self._slots = 1
        self._kept = self._pinned
        """The steps whose states are stored whatever the spacing is."""
        if self._serves_jurors and self._slots >= 2 * REBUILT_KEPT:  # With fewer, the drawn states need all slots.
            self._kept |= {first_step + units - 1}
        self._interval_s = state_bytes / 1e9 * (CPU_INTERVAL_S_PER_GB if on_cpu else GPU_INTERVAL_S_PER_GB)
        self._clock = clock
        self._start_s = clock() - elapsed_s
        self._spacing = 1
        self._spacing_chosen = False
        self._slot_by_step: dict[int, int] = {}
        """The slot of each checkpoint, by step."""
        self._rebuilt: dict[int, int] = {}
        """The slot of each rebuilt state, by step, least recently used first."""
        self._lock = threading.Lock()

    def _open_temporary(self) -> int:
        with tempfile.TemporaryFile() as file:
            descriptor = os.dup(file.fileno())
        weakref.finalize(self, os.close, descriptor)
        return descriptor

    @property
    def _capacity(self) -> int:
        """The number of slots for regular checkpoints, after reserving some for final, pinned and rebuilt states."""
        slots = max(_SLOTS_MIN, self._slots - len(self._pinned))
        return slots - 1 - min(REBUILT_KEPT, slots // 2)

    def recover(self, step_of: Callable[[memoryview], int | None]) -> Generator[None, None, int]:
        """Adopt the checkpoints that an earlier process left in the file, yielding after each slot.

        `step_of` identifies the step of a slot's bytes, or returns None. Returns the latest recovered step, or the
        first step if there is none.
        """
        size = os.fstat(self._file).st_size
        for slot in range(self._slots):
            if self._offset(slot) + self._state_bytes > size:
                break
            if (step := step_of(self._map(slot))) is not None:
                self._slot_by_step.setdefault(step, slot)
            yield
        latest = max(self._slot_by_step, default=self._first_step)
        if len(self._slot_by_step.keys() - self._kept) > self._capacity and latest not in self._kept:
            self._rebuilt[latest] = self._slot_by_step.pop(latest)  # protects the latest state from `_thin`
        self._thin(self._capacity)
        return latest

    def due(self, step: int) -> bool:
        """Return whether to write a checkpoint after `step` steps. Call this once for each step, in order."""
        return self._is_spaced(step) or step in self._kept

    def _is_spaced(self, step: int) -> bool:
        steps_done = step - self._first_step
        if steps_done % self._spacing or not self._capacity:
            return False
        if not self._spacing_chosen:
            # Widen the spacing first, to avoid writing checkpoints that would be dropped later.
            if self._clock() - self._start_s < self._interval_s or self._units > self._capacity * self._spacing:
                self._spacing *= 2
                return False
            self._spacing_chosen = True
        return True

    def write(self, step: int, pieces: Pieces) -> None:
        """Store a due checkpoint from the bytes of its parts. Raises DiskFull."""
        with self._lock:
            if step not in self._kept:
                self._thin(self._capacity - 1)
                if (step - self._first_step) % self._spacing or not self._capacity:
                    return
            slot = self._free_slot()
            self._store(slot, pieces)
            self._slot_by_step[step] = slot

    def end(self, step: int, pieces: Callable[[], Pieces]) -> None:
        """Store the final state. Raises DiskFull."""
        with self._lock:
            if step in self._rebuilt:
                self._slot_by_step[step] = self._rebuilt.pop(step)
            if step not in self._slot_by_step:
                self._slot_by_step[step] = self._store_evicting(pieces)

    def add_rebuilt(self, step: int, pieces: Callable[[], Pieces]) -> None:
        """Cache a rebuilt state, evicting the least recently used one if necessary.

        Jurors cannot wait, so on a full disk it takes the place of another state. Raises DiskFull if that fails too.
        """
        try:
            self._rebuilt[step] = self._store_evicting(pieces)
        except DiskFull:
            self._slots = max(1, self._free_slot())
            self._rebuilt[step] = self._store_evicting(pieces)

    def steps(self) -> list[int]:
        """Return the steps whose states need no replay, in order. The first step is always among them."""
        return sorted({self._first_step, *self._slot_by_step, *self._rebuilt})

    def nearest(self, step: int) -> int | None:
        """Return the latest step up to `step` whose state is stored, or None."""
        return max(
            (stored_step for stored_step in (*self._slot_by_step, *self._rebuilt) if stored_step <= step), default=None
        )

    def locate(self, step: int) -> tuple[int, int] | None:
        """Return the step and file offset of the latest checkpoint up to `step`.

        This does not block, and is safe to call while another thread writes.
        """
        latest = max(
            ((stored_step, slot) for stored_step, slot in self._slot_by_step.copy().items() if stored_step <= step),
            default=None,
        )
        return latest and (latest[0], self._offset(latest[1]))

    def read(self, step: int) -> memoryview:
        """Return a memory-mapped view of a stored state, valid until the next state is stored."""
        if step in self._rebuilt:
            self._rebuilt[step] = self._rebuilt.pop(step)
        return self._map((self._slot_by_step | self._rebuilt)[step])

    def _offset(self, slot: int) -> int:
        return self._start + slot * self._stride

    def _map(self, slot: int) -> memoryview:
        offset = self._offset(slot)
        try:
            return memoryview(mmap.mmap(self._file, self._state_bytes, access=mmap.ACCESS_READ, offset=offset))
        except OSError as error:
            raise ExecutionFailed(f"a checkpoint cannot be read: {error}") from None

    def _thin(self, max_count: int) -> None:
        while len(self._slot_by_step.keys() - self._kept) > max(0, max_count):
            self._spacing *= 2
            self._slot_by_step = {
                stored_step: slot
                for stored_step, slot in self._slot_by_step.items()
                if (stored_step - self._first_step) % self._spacing == 0 or stored_step in self._kept
            }

    def _free_slot(self) -> int:
        """Return the lowest unused slot, so that allocated disk space is reused."""
        used = {*self._slot_by_step.values(), *self._rebuilt.values()}
        return next(slot for slot in range(len(used) + 1) if slot not in used)

    def _store_evicting(self, pieces: Callable[[], Pieces]) -> int:
        """Write a state, evicting others as needed, and return its slot."""
        while (slot := self._free_slot()) >= self._slots:
            stored = self._rebuilt or self._slot_by_step
            del stored[next(iter(stored))]
        self._store(slot, pieces())
        return slot

    def _store(self, slot: int, pieces: Pieces) -> None:
        """Write a state to `slot`. Raises DiskFull or ExecutionFailed, and then leaves the other slots intact."""
        file_bytes = os.fstat(self._file).st_size
        start = offset = self._offset(slot)
        try:
            for piece in pieces:
                rest = memoryview(piece)
                while rest:
                    written = write_at(self._file, rest, offset)
                    rest = rest[written:]
                    offset = offset + written
        except OSError as error:
            with suppress(OSError):
                os.ftruncate(self._file, max(file_bytes, self._start))  # A partial state only takes space.
            raise write_failure("a checkpoint cannot be written", error) from None
        assert offset - start == self._state_bytes, "the data is not a valid checkpoint"

"""Records each training step without delaying the next one.

A recorder computes the step's Merkle leaf, reads its metrics, checks that it is finite and not dead, and writes a
checkpoint when one is due. Only states of successful steps are stored. Since the optimizer works in place, a recorder
may read the state only during the next forward and backward passes; `release_state` orders the next update after that.

On a GPU, the host runs 2 to 32 steps ahead, bounded by 2 s of device time.

If a step turns out to be non-finite, the later ones are discarded. A guard on the device would cost launches in every
step.
"""

from __future__ import annotations

import math
import os
import struct
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Iterator, Sequence
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass

import torch
from blake3 import blake3
from torch import Tensor

from ...protocol.dead_steps import WORKER_FLOOR, dead_step, is_dead
from ...protocol.errors import OrderAtFault
from ...protocol.tree import STATE, PartHashes, state_hash
from ..device.gradients import DeviceEntryCounter, count_active, flatten, gradients_of
from ..device.readback import Readback
from ..device.transfers import Download, transfers_for
from ..kernels.device import DeviceKernels
from ..kernels.registry import kernels_for
from .checkpoints import Checkpoints
from .computation import Computation, StepGradient, not_finite
from .layout import bytes_of, hash_pieces, is_finite, part_hashes
from .model import State
from .step_journal import StepDigest

OVERLAP_FROM_BYTES = 1024**2  # a CPU hashes a smaller state faster than a thread wakes up
HASHING_RANKS_MAX = 4  # each hashing thread reserves 64 MiB of rank 0's limited address space
_FLOAT32_MAX = torch.finfo(torch.float32).max
STAGED_MAX_BYTES = 256 * 1024**2
"""Host memory for checkpoints on their way from a GPU to the disk. A larger state is staged one at a time."""


@dataclass(frozen=True, slots=True)
class StepRecord:
    """The outcome of the `step`-th step. If `fault` is set, that step failed and is not claimed."""

    step: int
    digest: StepDigest
    metrics: tuple[float, ...]
    fault: OrderAtFault | None
    is_dead: bool = False  # also in a job that such a step does not end


class StepRecorder(ABC):
    """The base class of recorders. Call `record` after each update, and `release_state` before the next.

    `reference` is the number of active gradient entries against which dead steps are detected. If it is None, the first
    step sets it. If it is 0, no step fails for being dead, and those far below the first one are only marked.
    """

    def __init__(
        self, computation: Computation, checkpoints: Checkpoints, thread: Executor, reference: int | None
    ) -> None:
        self._reference = reference
        self._usual_entries = reference or 0  # the reference, or else the count of the first step that has a gradient
        self._computation = computation
        self._checkpoints = checkpoints
        self._thread = thread
        self._transfers = transfers_for(computation.device)
        self._faultless = True  # no step has failed so far

    @abstractmethod
    def record(self, step: int, state: State, attempt: StepGradient) -> None:
        """Start to record the state after `step` steps, and the gradient and metrics of the last one."""

    @abstractmethod
    def release_state(self) -> None:
        """Make it safe to modify the most recently recorded state."""

    @abstractmethod
    def take(self, *, wait: bool) -> list[StepRecord]:
        """Remove and return the completed records, in order. With `wait`, wait for all pending ones."""

    @abstractmethod
    def finish(self) -> None:
        """Wait until the checkpoints of all steps that were taken are stored."""

    def _parts(self, state: State) -> list[Tensor]:
        return [self._computation.layout.flat(state, part) for part in STATE]

    def _extremes(self, state: State, step: int) -> list[Tensor]:
        """Return a few maxima, which are all finite exactly if the state is, because a maximum propagates NaN."""
        tensors_to_check = self._computation.tensors_to_check(state, step - 1)
        return list(torch._foreach_norm(tensors_to_check, math.inf)) if tensors_to_check else []

    def _build_record(
        self, step: int, hashes: PartHashes, scalars: Sequence[Tensor], finite: bool, active_entries: int
    ) -> StepRecord:
        """Build a step's record and detect its faults. `scalars` are laid out as `_scalars` returns them."""
        count = len(self._computation.metrics)
        values = tuple(map(float, scalars[:count]))
        has_no_items = list(map(float, scalars[count:])) == [0]
        if self._reference is None:
            self._reference = active_entries
        reference = self._reference
        self._usual_entries = self._usual_entries or active_entries
        is_marked = not has_no_items and is_dead(active_entries, max(1, self._usual_entries))
        fault = None if has_no_items else dead_step(step - 1, active_entries, reference, values[0])
        if not math.isfinite(values[0]):
            fault = not_finite("the loss of", step - 1)
        elif not finite:
            fault = not_finite("the training state after", step - 1)
        self._faultless &= fault is None
        loss = struct.pack("<f", max(-_FLOAT32_MAX, min(values[0], _FLOAT32_MAX)))
        digest = StepDigest(state_hash(hashes), hashes.gradient, loss, reference)
        return StepRecord(step, digest, values, fault, is_marked)

    def _store(self, step: int, parts: Sequence[Sequence[Tensor]]) -> None:
        self._checkpoints.write(step, (bytes_of(piece) for pieces in parts for piece in pieces))


class DeviceRecorder(StepRecorder):
    """Hashes with the device's kernel. A step sends some 200 bytes to the host, and the host does not wait for them."""

    def __init__(
        self,
        computation: Computation,
        checkpoints: Checkpoints,
        thread: Executor,
        reference: int | None,
        kernels: DeviceKernels,
    ) -> None:
        super().__init__(computation, checkpoints, thread, reference)
        self._counter: DeviceEntryCounter | None = None
        self._scalar_count = 0
        self._kernels = kernels
        self._readback = Readback[int](computation.device)
        self._records: list[StepRecord] = []
        self._confirmed = -1  # the last step known to have succeeded
        self._reading: Download | None = None
        self._downloads: deque[tuple[int, Download]] = deque()
        self._writes: deque[Future[None]] = deque()
        self._staged_max = max(1, STAGED_MAX_BYTES // computation.layout.state_bytes)

    def record(self, step: int, state: State, attempt: StepGradient) -> None:
        parts = self._parts(state)
        gradients = gradients_of(attempt.tensors)
        if self._checkpoints.due(step):
            self._wait_for_staging_memory()
            self._reading = self._transfers.download_beside(parts)
            self._downloads.append((step, self._reading))
        self._counter = self._counter or DeviceEntryCounter(gradients)
        self._scalar_count = len(_scalars(attempt))
        scalars = self._counter.count(gradients), *_scalars(attempt), *self._extremes(state, step)
        self._readback.put(step, [self._kernels.blake3([*parts, flatten(gradients)]), *scalars])

    def release_state(self) -> None:
        if self._reading is not None:
            self._transfers.order_after(self._reading)
            self._reading = None

    def take(self, *, wait: bool) -> list[StepRecord]:
        self._collect(wait=wait)
        self._start_writes(wait=False)
        records = self._records
        self._records = []
        return records

    def finish(self) -> None:
        self._start_writes(wait=True)
        while self._writes:
            self._writes.popleft().result()

    def _collect(self, *, wait: bool) -> None:
        count = self._scalar_count
        for step, (digests, active_entries, *scalars) in self._readback.take(wait=wait):
            finite = all(map(math.isfinite, scalars[count:]))
            self._records.append(
                self._build_record(step, part_hashes(digests), scalars[:count], finite, int(active_entries))
            )
            self._confirmed = step if self._faultless else self._confirmed

    def _start_writes(self, *, wait: bool) -> None:
        while self._writes and self._writes[0].done():
            self._writes.popleft().result()
        while self._downloads and self._downloads[0][0] <= self._confirmed and (wait or self._downloads[0][1].done()):
            step, download = self._downloads.popleft()
            self._writes.append(self._thread.submit(self._store, step, download.result()))
        if not self._faultless:
            self._downloads = deque(staged for staged in self._downloads if staged[0] <= self._confirmed)

    def _wait_for_staging_memory(self) -> None:
        """Wait for staging memory, if checkpoints are due faster than the device or the disk can handle them."""
        if len(self._downloads) >= self._staged_max:
            self._collect(wait=True)
            self._start_writes(wait=True)
        while len(self._downloads) + len(self._writes) >= self._staged_max:
            self._writes.popleft().result()


class HostRecorder(StepRecorder):
    """Hashes in a thread on the host, during the next step: for the CPU, and for a device without kernels.

    On the CPU the thread reads the state itself. From a device it gets a copy, of which one exists at a time."""

    def __init__(
        self, computation: Computation, checkpoints: Checkpoints, thread: Executor, reference: int | None
    ) -> None:
        super().__init__(computation, checkpoints, thread, reference)
        self._on_cpu = computation.device.type == "cpu"
        cores = _core_count()
        self._overlap = not self._on_cpu or (cores > 1 and computation.layout.state_bytes >= OVERLAP_FROM_BYTES)
        # Ranks wait for the slowest one, so the hash takes equally from the cores of several.
        ranks = 1 if computation.other_ranks is None else min(computation.order.ranks, HASHING_RANKS_MAX)
        self._threads = ranks * torch.get_num_threads() if self._on_cpu else blake3.AUTO
        self._reading: Download | None = None
        self._hashing: Future[StepRecord] | None = None
        self._storing: Future[None] | None = None
        self._records: list[StepRecord] = []

    def record(self, step: int, state: State, attempt: StepGradient) -> None:
        self.finish()
        gradients = gradients_of(attempt.tensors)
        if self._on_cpu:  # In the recorder's thread, this would start a second OpenMP team, which slows the first.
            candidates = self._computation.tensors_to_check(state, step - 1)
            tensors_to_check = [tensor for tensor in candidates if not is_finite(tensor)]
        else:
            tensors_to_check = self._extremes(state, step)
        scalars = [torch.as_tensor(value).view(1) for value in _scalars(attempt)]
        self._reading = self._transfers.download_beside(
            [*self._parts(state), *scalars, *(tensor.view(-1) for tensor in tensors_to_check)]
        )
        # the thread empties this list, so that the next step finds the gradients' memory free
        pending = [self._transfers.download_beside(gradients if self._on_cpu else [flatten(gradients)])]
        sizes = [tensor.numel() for tensor in gradients]
        is_due = self._checkpoints.due(step)
        if self._overlap:
            self._hashing = self._thread.submit(self._hash, step, self._reading, len(scalars), pending, sizes)
            self._storing = self._thread.submit(self._store_if_faultless, step, self._reading) if is_due else None
        else:
            self._records.append(self._hash(step, self._reading, len(scalars), pending, sizes))
            if is_due:
                self._store_if_faultless(step, self._reading)

    def release_state(self) -> None:
        if self._on_cpu:
            self.finish()
        elif self._reading is not None:
            self._transfers.order_after(self._reading)
        self._reading = None

    def take(self, *, wait: bool) -> list[StepRecord]:
        if self._hashing is not None and (wait or self._hashing.done()):
            self._collect()
        records = self._records
        self._records = []
        return records

    def finish(self) -> None:
        self._collect()
        storing = self._storing
        self._storing = None
        if storing is not None:
            storing.result()

    def _collect(self) -> None:
        hashing = self._hashing
        self._hashing = None
        if hashing is not None:
            self._records.append(hashing.result())

    def _hash(
        self, step: int, download: Download, metrics: int, pending: list[Download], sizes: list[int]
    ) -> StepRecord:
        gradient, active_entries = self._measure_gradient(pending.pop(), sizes)
        host_tensors = download.result()
        parts = host_tensors[: len(STATE)]
        rest = [piece for pieces in host_tensors[len(STATE) :] for piece in pieces]
        hashes = PartHashes(*(hash_pieces(map(bytes_of, pieces), self._threads) for pieces in parts))
        finite = all(map(is_finite, rest[metrics:]))
        return self._build_record(step, hashes._replace(gradient=gradient), rest[:metrics], finite, active_entries)

    def _measure_gradient(self, download: Download, sizes: list[int]) -> tuple[bytes, int]:
        """Return the gradient's hash and its active entries, counted only until the step is known not to be dead."""
        pieces = [piece for pieces in download.result() for piece in pieces]
        tensors = pieces if self._on_cpu else torch.cat(pieces).split_with_sizes(sizes)
        enough = WORKER_FLOOR * self._usual_entries or math.inf
        return hash_pieces(map(bytes_of, pieces), self._threads), count_active(tensors, enough=enough)

    def _store_if_faultless(self, step: int, download: Download) -> None:
        if self._faultless:
            self._store(step, download.result()[: len(STATE)])


def _scalars(attempt: StepGradient) -> list[Tensor]:
    """Return a step's metrics, followed by its item count if the graph has one."""
    return [*attempt.metrics] if attempt.items is None else [*attempt.metrics, attempt.items]


def _core_count() -> int:
    return len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1


@contextmanager
def open_recorder(computation: Computation, checkpoints: Checkpoints, reference: int | None) -> Iterator[StepRecorder]:
    """Yield the right recorder for the computation's device, and wait for its checkpoints on exit."""
    kernels = kernels_for(computation.device)
    with ThreadPoolExecutor(1, "recorder") as thread:
        arguments = computation, checkpoints, thread, reference
        recorder = HostRecorder(*arguments) if kernels is None else DeviceRecorder(*arguments, kernels)
        yield recorder
        recorder.finish()

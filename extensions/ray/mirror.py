"""Copies some checkpoints of a remote job to the node's disk, so that they survive the loss of their machine.

The copy has the layout of the worker's own file: the step journal, then whole states. A worker that is given it hashes
each state and uses those that the journal names, so a copy that was cut off or overwritten is ignored, never trusted.
"""

from __future__ import annotations

import mmap
import os
import shutil
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

import structlog
import trio

from ...executor.sandbox.kept_checkpoints import KeptCheckpoints
from ...protocol.errors import DiskFull, ExecutionFailed, SlotLost
from ...protocol.ports.compute import SavedCheckpoint
from ...protocol.units import base58
from .limits import MIRROR_PAUSE_FACTOR, MIRROR_PAUSE_MIN_S, MIRROR_RETRY_S, MIRRORED_MAX

Fetch = Callable[[int, int, int, int], Awaitable[None]]
"""Called as (offset, size, file, target_offset) to copy a range of the remote file into a local one."""
log = structlog.get_logger()


class CheckpointMirror:
    """Copies one session's checkpoints in the background. `bytes_max` limits all files in the folder together."""

    def __init__(self, checkpoints: KeptCheckpoints, job: bytes, fetch: Fetch, bytes_max: int | None = None) -> None:
        self._checkpoints = checkpoints
        self._job = job
        self._fetch = fetch
        self._bytes_max = bytes_max
        self._latest: SavedCheckpoint | None = None
        self._new_checkpoint = trio.Event()
        self._steps: list[int] | None = None  # by position in the file
        self._journal_bytes = 0
        self._running = trio.CancelScope()

    def note_checkpoint(self, checkpoint: SavedCheckpoint | None) -> None:
        """Note the worker's latest checkpoint, so that it is copied next."""
        if checkpoint is not None and checkpoint != self._latest:
            self._latest = checkpoint
            self._new_checkpoint.set()

    def stop(self) -> None:
        """Stop copying, because the checkpoints of a failed device cannot be trusted."""
        self._running.cancel()

    async def run(self) -> None:
        """Copy checkpoints until cancelled or stopped. The job never waits for a copy, and survives a failed one."""
        with self._running:
            await self._copy_latest()

    async def _copy_latest(self) -> None:
        took_s = 0.0
        while True:
            await trio.sleep(max(MIRROR_PAUSE_MIN_S, MIRROR_PAUSE_FACTOR * took_s))
            await self._new_checkpoint.wait()
            self._new_checkpoint = trio.Event()
            began_s = trio.current_time()
            checkpoint = self._latest
            assert checkpoint is not None
            try:
                await self.copy(checkpoint)
                log.info("checkpoint copied", job=base58(self._job), step=checkpoint.step)
            except SlotLost:
                return
            except (DiskFull, ExecutionFailed, OSError) as error:
                log.warning("checkpoint not copied", job=base58(self._job), cause=str(error))
                await trio.sleep(MIRROR_RETRY_S)
                continue
            took_s = trio.current_time() - began_s

    async def copy(self, checkpoint: SavedCheckpoint) -> None:
        """Copy one checkpoint and the new part of the step journal.

        The sizes come from a worker that may be hostile, so they are checked against the free space. Raises
        ExecutionFailed if they do not fit.
        """
        stride = max(1, -(-checkpoint.size // mmap.ALLOCATIONGRANULARITY)) * mmap.ALLOCATIONGRANULARITY
        with self._checkpoints.open(self._job) as handle:
            file = handle.fileno()
            start = checkpoint.states_offset
            size = os.fstat(file).st_size
            if self._steps is None:  # the steps of an earlier session's states are unknown; assume even spacing
                count = min(MIRRORED_MAX, max(0, -(-(size - start) // stride)))
                self._steps = [checkpoint.step * (index + 1) // (count + 1) for index in range(count)]
            capacity = min(
                MIRRORED_MAX, (size + _available_bytes(self._checkpoints.folder, self._bytes_max) - start) // stride
            )
            position = choose_position(self._steps, checkpoint.step, capacity)
            if position is None or position >= capacity:
                raise ExecutionFailed(f"the node's disk has no room for {checkpoint.size // 10**6} MB")
            copied_bytes = self._journal_bytes
            journal_bytes = min(checkpoint.journal_bytes, start)
            await self._fetch(copied_bytes, max(0, journal_bytes - copied_bytes), file, copied_bytes)
            self._journal_bytes = max(copied_bytes, journal_bytes)
            await self._fetch(checkpoint.offset, checkpoint.size, file, start + position * stride)
            self._steps[position : position + 1] = [checkpoint.step]


def choose_position(steps: Sequence[int], new_step: int, capacity: int) -> int | None:
    """Return the position in the file for the next checkpoint, or None if there is none.

    It is appended while `capacity` allows. After that it replaces the checkpoint whose loss leaves the smallest gap to
    replay. The latest one is kept if there is another, because the copy may be interrupted.
    """
    if len(steps) < capacity:
        return len(steps)
    ordered = [0, *sorted(steps), new_step]
    gaps = (
        {ordered[index]: ordered[index + 1] - ordered[index - 1] for index in range(1, max(2, len(steps)))}
        if steps
        else {}
    )
    return steps.index(min(gaps, key=gaps.__getitem__)) if gaps else None


def _available_bytes(folder: Path, bytes_max: int | None) -> int:
    available = shutil.disk_usage(folder).free // 4  # results and other jobs need the disk too
    return (
        available
        if bytes_max is None
        else min(available, bytes_max - sum(file.stat().st_size for file in folder.iterdir()))
    )

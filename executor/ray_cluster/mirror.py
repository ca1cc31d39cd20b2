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

from ...protocol.errors import ExecutionFailed, SlotLost
from ...protocol.ports.compute import SavedCheckpoint
from ...protocol.units import base58
from ..worker.kept_checkpoints import KeptCheckpoints
from .limits import MIRROR_PAUSE_FACTOR, MIRROR_PAUSE_MIN_S, MIRROR_RETRY_S, MIRRORED_MAX

Fetch = Callable[[int, int, int, int], Awaitable[None]]
"""Copies `size` bytes at `offset` of the remote file into `file` at `to`: (offset, size, file, to)."""
log = structlog.get_logger()


class CheckpointMirror:
    """Of one session. `bytes_max` bounds all files in the folder."""

    def __init__(self, kept: KeptCheckpoints, job: bytes, fetch: Fetch, bytes_max: int | None = None) -> None:
        self._kept = kept
        self._job = job
        self._fetch = fetch
        self._bytes_max = bytes_max
        self._latest: SavedCheckpoint | None = None
        self._news = trio.Event()
        self._steps: list[int] | None = None  # by position in the file
        self._journal_bytes = 0
        self._running = trio.CancelScope()

    def saw(self, checkpoint: SavedCheckpoint | None) -> None:
        """The worker has reported its latest checkpoint."""
        if checkpoint is not None and checkpoint != self._latest:
            self._latest = checkpoint
            self._news.set()

    def stop(self) -> None:
        """The device has failed, so its checkpoints are not trusted."""
        self._running.cancel()

    async def run(self) -> None:
        """Until cancelled or stopped. The work never waits for a copy, and does not fail with one."""
        with self._running:
            await self._copy_latest()

    async def _copy_latest(self) -> None:
        took_s = 0.0
        while True:
            await trio.sleep(max(MIRROR_PAUSE_MIN_S, MIRROR_PAUSE_FACTOR * took_s))
            await self._news.wait()
            self._news, began_s, checkpoint = trio.Event(), trio.current_time(), self._latest
            assert checkpoint is not None
            try:
                await self.copy(checkpoint)
                log.info("checkpoint copied", job=base58(self._job), step=checkpoint.step)
            except SlotLost:
                return
            except (ExecutionFailed, OSError) as error:
                log.warning("checkpoint not copied", job=base58(self._job), cause=str(error))
                await trio.sleep(MIRROR_RETRY_S)
                continue
            took_s = trio.current_time() - began_s

    async def copy(self, checkpoint: SavedCheckpoint) -> None:
        """Raises ExecutionFailed. The figures come from a worker that may be hostile, so all are held to the room."""
        stride = max(1, -(-checkpoint.size // mmap.ALLOCATIONGRANULARITY)) * mmap.ALLOCATIONGRANULARITY
        with self._kept.open(self._job) as opened:
            file = opened.fileno()
            start = checkpoint.states_offset
            size = os.fstat(file).st_size
            if self._steps is None:  # an earlier session's states: their steps are not known, only that they are spread
                count = min(MIRRORED_MAX, max(0, -(-(size - start) // stride)))
                self._steps = [checkpoint.step * (index + 1) // (count + 1) for index in range(count)]
            fitting = min(MIRRORED_MAX, (size + _room(self._kept.folder, self._bytes_max) - start) // stride)
            position = choose_position(self._steps, checkpoint.step, fitting)
            if position is None or position >= fitting:
                raise ExecutionFailed(f"the node's disk has no room for {checkpoint.size // 10**6} MB")
            done = self._journal_bytes
            journal_bytes = min(checkpoint.journal_bytes, start)
            await self._fetch(done, max(0, journal_bytes - done), file, done)
            self._journal_bytes = max(done, journal_bytes)
            await self._fetch(checkpoint.offset, checkpoint.size, file, start + position * stride)
            self._steps[position : position + 1] = [checkpoint.step]


def choose_position(steps: Sequence[int], new: int, fitting: int) -> int | None:
    """Where the next checkpoint goes: behind the others while `fitting` allows, else over the one whose loss leaves
    the smallest gap to replay. The latest one stays if there is another, since the copy may be cut off."""
    if len(steps) < fitting:
        return len(steps)
    ordered = [0, *sorted(steps), new]
    gaps = {ordered[at]: ordered[at + 1] - ordered[at - 1] for at in range(1, max(2, len(steps)))} if steps else {}
    return steps.index(min(gaps, key=gaps.__getitem__)) if gaps else None


def _room(folder: Path, bytes_max: int | None) -> int:
    room = shutil.disk_usage(folder).free // 4  # results and other jobs need the disk too
    return room if bytes_max is None else min(room, bytes_max - sum(file.stat().st_size for file in folder.iterdir()))

"""Starts the worker for an order with several ranks. This runs in the node, so it must not import torch."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any

import structlog

from ....protocol.errors import DeviceFailed
from ...device.failures import UnexplainedFailure
from ...limits import WORKER_START_TIMEOUT_S
from ..launch import WorkerSettings
from ..pipes import WorkerPipe
from ..pool import first_frame
from ..sandbox import worker_command
from ..wire import NO_OWN_KERNELS, REPORTS, Ready
from .messages import GPU_REFUSED_EXIT_CODE

log = structlog.get_logger()
MODULE = "cyxnode.executor.sandbox.ranks"


class GpuRefused(DeviceFailed):
    """NVML cannot open a GPU whose device file the sandbox hides."""


def _rank_failure(error: UnexplainedFailure) -> DeviceFailed:
    error_type = GpuRefused if error.process_exit_code == GPU_REFUSED_EXIT_CODE else DeviceFailed
    return error_type(error.message, fix=error.fix, is_out_of_memory=error.is_out_of_memory)


class RanksPipe(WorkerPipe):
    """A `WorkerPipe` that raises DeviceFailed for a rank that fails or hangs, but not for one that was killed."""

    async def send(self, message: object) -> None:
        try:
            await super().send(message)
        except UnexplainedFailure as error:
            raise _rank_failure(error) from None

    async def receive(self, *, silence_max_s: float, kinds: dict[str, Any] = REPORTS) -> object:
        try:
            return await super().receive(silence_max_s=silence_max_s, kinds=kinds)
        except UnexplainedFailure as error:
            raise _rank_failure(error) from None


def can_run_ranks(settings: WorkerSettings, ready: Ready) -> bool:
    """Return whether ranks can get a network namespace. GPU ranks also need bubblewrap's private /dev/shm."""
    return settings.sandbox == "bubblewrap" or ready.forks


@asynccontextmanager
async def rank_worker(slots: Sequence[WorkerSettings]) -> AsyncIterator[WorkerPipe]:
    """Yield a new worker with one rank on each of these identical slots. Raises DeviceFailed if it cannot start."""
    try:
        pipe = await _start(slots, all_gpus=False)
    except GpuRefused:
        # No byte of a job has reached the worker yet, so no buyer can bring this about.
        log.warning("NCCL needs the device files of all GPUs with this driver, so the job's sandbox gets them")
        pipe = await _start(slots, all_gpus=True)
    async with pipe:
        yield pipe


async def _start(slots: Sequence[WorkerSettings], *, all_gpus: bool) -> WorkerPipe:
    settings = slots[0]
    cpu = slots[0].arithmetic
    arguments = [str(len(slots)), settings.device, str(settings.memory_bytes), cpu.instructions, str(cpu.threads)]
    arguments += [] if all(slot.own_kernels for slot in slots) else [NO_OWN_KERNELS]
    arguments += settings.sandbox_options
    on_gpu = settings.device != "cpu"
    gpu_environment = {"CUDA_VISIBLE_DEVICES": ",".join(slot.gpu for slot in slots)} if on_gpu else {}
    environment = cpu.environment | gpu_environment
    command = worker_command(settings.sandbox, arguments, environment, gpu=on_gpu, module=MODULE, all_gpus=all_gpus)
    pipe = RanksPipe.start(*command)
    await first_frame(pipe, within_s=WORKER_START_TIMEOUT_S)
    return pipe

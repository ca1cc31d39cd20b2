"""Starts worker processes, and decides with the first one whether a node computes on its GPU or its CPU.

A GPU that cannot train a small test model loses its slot. If PyTorch cannot use any GPU at the first start, `--device
cuda` ends with an error, while `--device auto` warns and uses the CPU. A node that once had a GPU waits for it at a
later start, and stays offline meanwhile.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path

import structlog
import trio

from ...common.commands import cyxnode_command
from ...protocol.errors import ExecutionFailed, LocalError
from ..device.availability import find_gpu
from ..device.determinism import DEFAULT_CPU_SETTINGS, CpuSettings, DeviceChoice
from ..device.gpus import gpu_minors, visible_gpus
from ..limits import WORKER_HEARTBEAT_TIMEOUT_S, WORKER_START_TIMEOUT_S, WORKER_TIME_MAX_S
from .pipes import WorkerPipe
from .pool import first_frame, fork
from .sandbox import Sandbox, worker_command
from .sandbox_layers import SandboxLayer, disabling_option
from .wire import NO_OWN_KERNELS, OTHER_KERNELS, PRIVATE_TMP, Ready

log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class WorkerSettings:
    """The device, sandbox, limits and timeouts of a worker process."""

    sandbox: Sandbox
    memory_bytes: int  # RAM limit, in addition to what torch itself takes
    device: DeviceChoice = "auto"
    arithmetic: CpuSettings = DEFAULT_CPU_SETTINGS
    silence_max_s: float = WORKER_HEARTBEAT_TIMEOUT_S
    time_max_s: float = WORKER_TIME_MAX_S  # per command of a session
    other_kernels: bool = False  # see `startup.use_other_kernels`
    scratch: Path | None = None  # folder for checkpoints; None: the system's folder for temporary files
    gpu: str = ""  # the worker's CUDA_VISIBLE_DEVICES; empty: the node's own
    cores: tuple[int, ...] = ()  # the logical CPUs that sessions are pinned to; empty: any
    disabled_layers: tuple[SandboxLayer, ...] = ()  # workers on the CPU keep all layers
    own_kernels: bool = True  # False once loading them has crashed a worker

    @property
    def sandbox_options(self) -> list[str]:
        """The options that tell a worker about its sandbox."""
        options = [PRIVATE_TMP] if self.sandbox == "bubblewrap" else []
        return options if self.device == "cpu" else [*options, *map(disabling_option, self.disabled_layers)]


@dataclass(frozen=True, slots=True)
class FirstWorker:
    """A node's first worker. `gpu_problem` says why it computes on the CPU although the machine has a GPU."""

    pipe: WorkerPipe
    ready: Ready
    settings: WorkerSettings  # with the device that was chosen
    gpu_problem: LocalError | None = None


async def start_worker(settings: WorkerSettings) -> tuple[WorkerPipe, Ready]:
    """Start a process and wait until torch is loaded in it. Raises LocalError or ExecutionFailed."""
    cpu = settings.arithmetic
    arguments = [settings.device, str(settings.memory_bytes), cpu.instructions, str(cpu.threads)]
    arguments += [OTHER_KERNELS] if settings.other_kernels else []
    arguments += [] if settings.own_kernels else [NO_OWN_KERNELS]
    arguments += settings.sandbox_options
    on_gpu = settings.device != "cpu"
    gpu_environment = {"CUDA_VISIBLE_DEVICES": settings.gpu} if on_gpu and settings.gpu else {}
    command = worker_command(settings.sandbox, arguments, cpu.environment | gpu_environment, gpu=on_gpu)
    pipe = WorkerPipe.start(*command)
    return pipe, await first_frame(pipe, within_s=WORKER_START_TIMEOUT_S)


@asynccontextmanager
async def single_worker(settings: WorkerSettings) -> AsyncIterator[WorkerPipe]:
    """Yield a worker outside the pool, for one session that needs different settings."""
    settings.arithmetic.check()
    parent, ready = await start_worker(settings)
    async with parent:
        if not ready.forks:
            yield parent
            return
        async with await fork(parent) as worker:
            yield worker


async def start_first_worker(settings: WorkerSettings) -> FirstWorker:
    """Start a worker on the preferred device.

    If the GPU is unusable, `auto` warns and falls back to the CPU, while `cuda` raises LocalError.
    """
    problem: LocalError | None = None
    if settings.device != "cpu":
        try:
            if first := await _start_on_gpu(settings):
                return first
        except LocalError as error:
            if settings.device == "cuda":
                raise
            problem = error
            log.warning("the GPU cannot be used, so jobs run on the CPU", cause=error.message, fix=error.fix)
    cpu_settings = replace(settings, device="cpu")
    return FirstWorker(*await start_worker(cpu_settings), cpu_settings, problem)


async def _start_on_gpu(settings: WorkerSettings) -> FirstWorker | None:
    if not await trio.to_thread.run_sync(find_gpu):
        if settings.device == "auto":
            return None
        raise no_gpu()
    gpu_settings = replace(settings, device="cuda")
    try:
        pipe, ready, gpu_settings = await _start_with_kernel_fallback(gpu_settings)
    except ExecutionFailed as error:
        fix = (
            f"check that `nvidia-smi` works; `{cyxnode_command('doctor')} --gpu` shows whether the sandbox is the cause"
        )
        raise LocalError(f"no worker starts on the GPU: {error}", field="device", fix=fix) from None
    if gpu_settings.gpu and ready.gpu is not None and not gpu_settings.gpu.startswith("MIG-"):
        minors = gpu_minors()
        if ready.gpu.uuid in minors and ready.gpu.uuid != gpu_settings.gpu:
            gpu_settings = replace(gpu_settings, gpu=ready.gpu.uuid)
            if len(minors) > 1:  # it was started by index, so its sandbox has the device files of all GPUs
                await pipe.close()
    return FirstWorker(pipe, ready, gpu_settings)


async def _start_with_kernel_fallback(settings: WorkerSettings) -> tuple[WorkerPipe, Ready, WorkerSettings]:
    """Start a GPU worker. If it crashes, try without our kernels, whose self-test is part of the start."""
    try:
        return *await start_worker(settings), settings
    except ExecutionFailed as error:
        settings = replace(settings, own_kernels=False)
        with suppress(ExecutionFailed):
            pipe, ready = await start_worker(settings)
            return pipe, replace(ready, kernel_fallback=f"a worker does not start with them: {error}"), settings
        raise


def gpus_to_try() -> list[str]:
    """Return the visible GPUs, if any. Raises LocalError if their driver is unusable."""
    return visible_gpus() if find_gpu() else []


def no_gpu() -> LocalError:
    """Build the error for an operator who requires a GPU on a machine without one."""
    return LocalError("no CUDA device is visible", field="device", fix="check `nvidia-smi -L`, or use cpu")

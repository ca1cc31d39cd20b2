"""The real Runner: each session has a worker process of its own in a sandbox, and the worker is killed afterwards.

The node's own process never imports torch, and nothing of one stranger's job can reach the next.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

import trio

from ...protocol.contract.accounts import Contract
from ...protocol.contract.pools import is_large
from ...protocol.inference import InferTask
from ...protocol.limits.data import LOAD_MB_PER_S
from ...protocol.limits.shared import MICRO
from ...protocol.messages.deal import ClaimFile
from ...protocol.ports.compute import Finding, Order, Show
from ...protocol.ports.machine import BlobFile
from ...protocol.slots import DeviceSlot
from ...protocol.units import Buffer
from ..device.class_digest import class_digest
from ..device.determinism import USUAL, Arithmetic, DeviceChoice
from ..limits import WORKER_SILENCE_MAX_S, WORKER_TIME_MAX_S, WORKERS_MAX
from ..text.model import ModelFiles, check_manifest, check_task
from .capacity import SlotCapacity, default_memory_bytes
from .code_paths import code_paths, confirmed_finding
from .conversation import Conversation
from .files import opened
from .inference import ProcessInferenceSession
from .kept_checkpoints import KeptCheckpoints
from .large import Collector, scratch_file, scratch_quota
from .launch import FirstWorker, WorkerSettings, single_worker, start_first_worker, start_worker
from .pipes import WorkerPipe
from .places import Places
from .pool import Pool
from .sandbox import SandboxChoice, choose_sandbox
from .sessions import Bring, ProcessJudge, ProcessWork
from .wire import LoadModel, LoadOrder


class ProcessRunner:
    """Makes sessions. Get one from `open_runner`."""

    def __init__(self, pool: Pool, first: FirstWorker) -> None:
        settings, ready = first.settings, first.ready
        self._pool, self._settings = pool, settings
        self._class = class_digest(ready.description)
        self._description = {
            **ready.description,
            "device": ready.device,
            "sandbox": "landlock" if settings.sandbox == "none" and ready.landlock == "yes" else settings.sandbox,
            "seccomp": ready.seccomp,
            "workers": "forked" if ready.forks else "started",
            "memory_mb": str(settings.memory_bytes >> 20),
        }
        if first.gpu_problem is not None:
            self._description |= {"gpu_problem": first.gpu_problem.message, "gpu_fix": first.gpu_problem.fix}
        if ready.kernel_fallback:
            self._description["kernel_fallback"] = ready.kernel_fallback
        self._places, self._judging_places = Places(WORKERS_MAX), Places(WORKERS_MAX)
        self.capacity = SlotCapacity(ready, settings.memory_bytes)
        self._kept = KeptCheckpoints(settings.scratch, self._class) if settings.scratch is not None else None

    @property
    def slot(self) -> DeviceSlot:
        """This node's hardware, with the memory that is free right now."""
        return self.capacity.slot()

    @property
    def execution_class(self) -> bytes:
        """Digest of what decides about bits, as the worker measured it."""
        return self._class

    @property
    def description(self) -> dict[str, str]:
        """What the class covers; and `device`, `sandbox` (bubblewrap, landlock or none), `seccomp`, `memory_mb`, and
        `workers`: `forked` from a warm parent or, where these could not be walled off from one another, `started` one
        by one. `gpu_problem` with `gpu_fix`, and `kernel_fallback`, are there when the operator should know of them.
        """
        return dict(self._description)

    def prepare(self) -> None:
        """Have a worker at hand soon. Never waits."""
        self._pool.prepare()

    async def hold(self) -> None:
        """Have a worker at hand from now on, however long none is used, until as many `release`; returns once there is.
        Raises ExecutionFailed when none can be started, and then holds nothing."""
        await self._pool.hold()

    def release(self) -> None:
        """One of those who `hold` needs no warm worker any more."""
        self._pool.release()

    def discard_checkpoints(self, is_obsolete: Callable[[bytes], bool]) -> None:
        """See the port."""
        if self._kept is not None:
            self._kept.discard(is_obsolete)

    def work(self, order: Order) -> AbstractAsyncContextManager[ProcessWork]:
        """A training or predictions in a warm worker if there is one; at most WORKERS_MAX at a time, see `Places`."""
        return self._work(order)

    async def judge(self, order: Order, claim: ClaimFile, result: Buffer, contract: Contract, show: Show) -> Finding:
        """See the port, and `code_paths.py`. Raises DeviceFailed when this node's hardware gives no verdict."""

        async def look(path: WorkerSettings) -> Finding:
            worker = self._pool.worker() if path == self._settings else single_worker(path)
            async with self._judging_places.hold(worker) as pipe:
                load = replace(_hand_over(order, pipe), memory_bytes=self.capacity.judging_ram_bytes())
                juror = ProcessJudge(self._talk(pipe, load), _in_part(order))
                return await juror.judge(claim, result, contract, show)

        needed_mb = contract.terms.memory_mb
        fits_gpu, fits_cpu = needed_mb <= self.slot.vram_mb, needed_mb * MICRO <= self.capacity.judging_ram_bytes()
        paths = code_paths(self._settings, fits_gpu=fits_gpu, fits_cpu=fits_cpu, large=is_large(contract.terms.pool))
        return await confirmed_finding(paths, look)

    def inference_session(
        self, model: ModelFiles, task: InferTask
    ) -> AbstractAsyncContextManager[ProcessInferenceSession]:
        """The same for a language model, kind torch."""
        return self._inference_session(model, task)

    @asynccontextmanager
    async def _work(self, order: Order) -> AsyncIterator[ProcessWork]:
        folder, kept = self._settings.scratch, self._kept if order.job else None
        async with AsyncExitStack() as stack:
            if kept is not None:
                stack.callback(kept.close, order.job)
            pipe = await stack.enter_async_context(self._worker())
            with scratch_file(folder) if kept is None else kept.open(order.job) as scratch:
                load = _hand_over(order, pipe, scratch.fileno())  # from then on the worker alone has it open
                quota = scratch_quota(folder) + os.fstat(scratch.fileno()).st_size
            load = replace(load, memory_bytes=self.capacity.job_ram_bytes(), scratch_bytes=quota or 1)
            most_bytes = max(self._settings.memory_bytes, self.slot.vram_mb * MICRO)
            with self.capacity.leased_to(pipe):
                yield ProcessWork(self._talk(pipe, load), partial(Collector, folder, most_bytes))

    @asynccontextmanager
    async def _inference_session(self, model: ModelFiles, task: InferTask) -> AsyncIterator[ProcessInferenceSession]:
        check_manifest(model.manifest)
        check_task(task)
        async with self._worker() as pipe:
            pipe.give(())
            load = LoadModel(model.manifest, model.program, model.weights, task)
            yield ProcessInferenceSession(self._talk(pipe, load), task)

    def _talk(self, pipe: WorkerPipe, load: object) -> Conversation:
        settings = self._settings
        # a worker checks all of its data before it says anything
        checking_s = sum(load.sizes.values()) / (LOAD_MB_PER_S * 1e6) if isinstance(load, LoadOrder) else 0.0
        return Conversation(
            pipe, load, silence_max_s=settings.silence_max_s + checking_s, time_max_s=settings.time_max_s
        )

    def _worker(self) -> AbstractAsyncContextManager[WorkerPipe]:
        return self._places.hold(self._pool.worker())


def _hand_over(order: Order, pipe: WorkerPipe, *more: int) -> LoadOrder:
    """Give a worker the files of an order, and make the command that says what they are."""
    with opened(order.blobs.values()) as files:
        pipe.give([*files, *more])
    return LoadOrder(order.encoded, {cid: len(blob) for cid, blob in order.blobs.items()}, _in_part(order) is not None)


def _in_part(order: Order) -> Bring | None:
    """What brings the rest of a blob that is not all here."""
    return next((blob.bring for blob in order.blobs.values() if isinstance(blob, BlobFile) and blob.bring), None)


@asynccontextmanager
async def open_runner(
    *,
    sandbox: SandboxChoice = "auto",
    device: DeviceChoice = "auto",
    arithmetic: Arithmetic = USUAL,
    warm: int = 1,
    memory_bytes: int | None = None,
    silence_max_s: float = WORKER_SILENCE_MAX_S,
    time_max_s: float = WORKER_TIME_MAX_S,
    scratch: Path | None = None,
) -> AsyncIterator[ProcessRunner]:
    """Probe the sandbox, start a first process, and learn the execution class from it.

    `warm` is 1 to have a worker at hand all the time, 0 to let it go when it is idle. `memory_bytes` is the RAM for
    jobs, half of the machine's by default. `scratch` is the folder for checkpoints. Raises LocalError when the device
    or the sandbox that is demanded cannot be used, ExecutionFailed when no worker can be started.
    """
    arithmetic.check()
    chosen = await trio.to_thread.run_sync(choose_sandbox, sandbox)
    memory_bytes = memory_bytes or default_memory_bytes()
    first = await start_first_worker(
        WorkerSettings(chosen, memory_bytes, device, arithmetic, silence_max_s, time_max_s, scratch=scratch)
    )
    try:
        async with first.pipe, AsyncExitStack() as stack, trio.open_nursery() as nursery:
            pool = Pool(nursery, partial(start_worker, first.settings), first.pipe, first.ready, holders=warm)
            stack.push_async_callback(pool.close)
            try:
                yield ProcessRunner(pool, first)
            finally:
                nursery.cancel_scope.cancel()
    except BaseExceptionGroup as group:
        # background tasks handle their errors: what is alone in the group was raised in the caller's block
        if len(group.exceptions) == 1:
            raise group.exceptions[0] from None
        raise

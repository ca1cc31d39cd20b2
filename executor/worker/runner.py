"""The real Runner: each session has a worker process of its own in a sandbox, and the worker is killed afterwards.

The node's own process never imports torch, and nothing of one stranger's job can reach the next.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

import trio

from ...protocol.contract.pools import is_large
from ...protocol.errors import LocalError
from ...protocol.inference import InferTask
from ...protocol.limits.data import LOAD_MB_PER_S
from ...protocol.limits.shared import MICRO
from ...protocol.ports.compute import Finding, JudgingTask, Order, RevealState
from ...protocol.ports.machine import BlobFile
from ...protocol.slots import DeviceSlot
from ...protocol.units import Buffer
from ..device.class_digest import class_digest
from ..device.determinism import USUAL, CpuSettings, DeviceChoice
from ..limits import WORKER_SILENCE_MAX_S, WORKER_TIME_MAX_S, WORKERS_MAX
from ..text.model import ModelFiles, check_manifest, check_task
from .budget import HostBudget
from .capacity import SlotCapacity, default_memory_bytes
from .code_paths import code_paths, confirmed_finding
from .conversation import WorkerExchange
from .family import ProcessFamily
from .files import opened
from .inference import ProcessInferenceSession
from .kept_checkpoints import KeptCheckpoints
from .large import Collector, scratch_file
from .launch import FirstWorker, WorkerSettings, single_worker, start_first_worker, start_worker
from .pipes import WorkerPipe
from .places import ProcessLimiter
from .pool import Pool
from .ranks.launch import can_run_ranks, rank_worker
from .sandbox import SandboxChoice, choose_sandbox
from .sandbox_layers import SandboxLayer
from .sessions import Bring, ProcessJudge, ProcessWork
from .wire import LoadModel, LoadOrder


class ProcessRunner:
    """Makes the sessions of one slot. Get one from `open_runner`, or all of a machine from `open_local_slots`."""

    def __init__(self, pool: Pool, first: FirstWorker, budget: HostBudget, name: str) -> None:
        self._first = first
        self._budget = budget
        self._name = name
        settings = first.settings
        ready = first.ready
        self._pool = pool
        self._settings = settings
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
            self.report_gpu_problem(first.gpu_problem)
        if ready.gpu is not None and settings.disabled_layers:
            self._description["sandbox_disabled"] = ", ".join(settings.disabled_layers)
        if ready.kernel_fallback:
            self._description["kernel_fallback"] = ready.kernel_fallback
        self._places = ProcessLimiter(WORKERS_MAX)
        self._judging_places = ProcessLimiter(WORKERS_MAX)
        self.capacity = SlotCapacity(ready, budget, name, settings.cores)
        self.capacity.gpu_id = settings.gpu
        self.disqualified = ""
        """Why the slot must take no jobs although its workers start."""

    def on_cores(self, name: str, cores: tuple[int, ...]) -> ProcessRunner:
        """A CPU slot that shares this one's warm parent, and pins its sessions to `cores`."""
        first = replace(self._first, settings=replace(self._settings, cores=cores))
        return ProcessRunner(self._pool, first, self._budget, name)

    def report_gpu_problem(self, problem: LocalError) -> None:
        """Have `description` say why this slot is a CPU although the machine has a GPU."""
        self._first = replace(self._first, gpu_problem=problem)
        self._description |= {"gpu_problem": problem.message, "gpu_fix": problem.fix}

    @property
    def slot(self) -> DeviceSlot:
        """With the memory that is free right now. A GPU is out of service while no worker starts on it: an error in a
        session is not enough, since an order can provoke one."""
        slot = self.capacity.slot()
        failure = self.disqualified or (self._pool.failure if slot.kind == "cuda" else "")
        return replace(slot, failure=failure, runs_ranks=can_run_ranks(self._settings, self._first.ready))

    @property
    def execution_class(self) -> bytes:
        """Digest of what decides about bits, as the worker measured it."""
        return self._class

    @property
    def description(self) -> dict[str, str]:
        """What the class covers; and `device`, `sandbox` (bubblewrap, landlock or none), `seccomp`, `memory_mb`, and
        `workers`: `forked` from a warm parent or, where these could not be walled off from one another, `started` one
        by one. `gpu_problem` with `gpu_fix`, `kernel_fallback` and `sandbox_disabled` are there where they apply.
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
        if self._settings.scratch is not None:
            KeptCheckpoints(self._settings.scratch, self._class).discard(is_obsolete)

    def suspend(self, suspended: bool) -> None:
        """Freeze the work sessions where they are, or let them continue."""
        self.capacity.suspend(suspended)

    def interrupt(self) -> None:
        """Have the work sessions drop the step that they are in, and end their work before it."""
        self.capacity.interrupt()

    def work(self, order: Order, others: Sequence[ProcessRunner] = ()) -> AbstractAsyncContextManager[ProcessWork]:
        """A training or predictions in a warm worker if there is one; at most WORKERS_MAX at a time."""
        return self._work(order, (self, *others))

    async def judge(self, order: Order, task: JudgingTask, result: Buffer, show: RevealState) -> Finding:
        """See the port, and `code_paths.py`. Raises DeviceFailed when this node's hardware gives no verdict."""

        async def look(path: WorkerSettings) -> Finding:
            worker = self._pool.worker() if path == self._settings else single_worker(path)
            async with self._judging_places.hold(worker) as pipe:
                load = replace(_hand_over(order, pipe), memory_bytes=self.capacity.judging_ram_bytes())
                juror = ProcessJudge(self._talk(pipe, load), _in_part(order))
                return await juror.judge(task, result, show)

        needed_mb = task.memory_mb
        fits_gpu = needed_mb <= self.slot.vram_mb
        fits_cpu = needed_mb * MICRO <= self.capacity.judging_ram_bytes()
        paths = code_paths(self._settings, fits_gpu=fits_gpu, fits_cpu=fits_cpu, large=is_large(task.pool))
        with self._budget.judging():
            return await confirmed_finding(paths, look)

    def inference_session(
        self, model: ModelFiles, task: InferTask
    ) -> AbstractAsyncContextManager[ProcessInferenceSession]:
        """The same for a language model, kind torch."""
        return self._inference_session(model, task)

    @asynccontextmanager
    async def _work(self, order: Order, group: Sequence[ProcessRunner]) -> AsyncIterator[ProcessWork]:
        folder = self._settings.scratch
        wanted = order.placement.fingerprint
        fingerprint = wanted if wanted in self.capacity.threads_of else self._class
        kept = KeptCheckpoints(folder, fingerprint) if folder is not None and order.job else None
        async with AsyncExitStack() as stack:
            if kept is not None:
                stack.callback(kept.close, order.job)
            pipe = await stack.enter_async_context(self._places.hold(self._worker_for(group, fingerprint)))
            ProcessFamily(pipe.pid).pin([core for runner in group for core in runner._settings.cores])
            with scratch_file(folder) if kept is None else kept.open(order.job) as scratch:
                load = _hand_over(order, pipe, scratch.fileno())  # from then on the worker alone has it open
            quota = stack.enter_context(self._budget.scratch_quota(self._name, kept.path(order.job) if kept else None))
            ram_bytes = sum(runner.capacity.job_ram_bytes() for runner in group)
            ram_bytes = self.capacity.replay_ram_bytes() if wanted else ram_bytes
            load = replace(load, memory_bytes=ram_bytes, scratch_bytes=quota or 1)
            for runner in group:
                stack.enter_context(runner.capacity.leased_to(pipe, len(group)))
            most_bytes = max(self._settings.memory_bytes, self.slot.vram_mb * MICRO)
            worked = partial(setattr, pipe, "serves_claim", True)
            yield ProcessWork(self._talk(pipe, load), partial(Collector, folder, most_bytes), worked)

    def _worker_for(
        self, group: Sequence[ProcessRunner], fingerprint: bytes
    ) -> AbstractAsyncContextManager[WorkerPipe]:
        """A warm worker, or a new one: for several slots, or with the threads that a contract was begun with."""
        if fingerprint == self._class and len(group) == 1:
            return self._pool.worker()
        arithmetic = replace(self._settings.arithmetic, threads=self.capacity.threads_of[fingerprint])
        if len(group) > 1:
            return rank_worker([replace(runner._settings, arithmetic=arithmetic) for runner in group])
        return single_worker(replace(self._settings, arithmetic=arithmetic))

    @asynccontextmanager
    async def _inference_session(self, model: ModelFiles, task: InferTask) -> AsyncIterator[ProcessInferenceSession]:
        check_manifest(model.manifest)
        check_task(task)
        async with self._worker() as pipe:
            pipe.give(())
            load = LoadModel(model.manifest, model.program, model.weights, task)
            yield ProcessInferenceSession(self._talk(pipe, load), task)

    def _talk(self, pipe: WorkerPipe, load: object) -> WorkerExchange:
        settings = self._settings
        # a worker checks all of its data before it says anything
        checking_s = sum(load.sizes.values()) / (LOAD_MB_PER_S * 1e6) if isinstance(load, LoadOrder) else 0.0
        return WorkerExchange(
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
    arithmetic: CpuSettings = USUAL,
    warm: int = 1,
    memory_bytes: int | None = None,
    silence_max_s: float = WORKER_SILENCE_MAX_S,
    time_max_s: float = WORKER_TIME_MAX_S,
    scratch: Path | None = None,
    disabled_layers: tuple[SandboxLayer, ...] = (),
) -> AsyncIterator[ProcessRunner]:
    """Probe the sandbox, start a first process, and learn the execution class from it.

    `warm` is 1 to have a worker at hand all the time, 0 to let it go when it is idle. `memory_bytes` is the RAM for
    jobs, half of the machine's by default. `scratch` is the folder for checkpoints. Raises LocalError when the device
    or the sandbox that is demanded cannot be used, ExecutionFailed when no worker can be started.
    """
    chosen = await trio.to_thread.run_sync(choose_sandbox, sandbox)
    budget = HostBudget(memory_bytes or default_memory_bytes(), scratch=scratch)
    settings = WorkerSettings(
        chosen,
        budget.memory_bytes,
        device,
        arithmetic,
        silence_max_s,
        time_max_s,
        scratch=scratch,
        disabled_layers=disabled_layers,
    )
    async with open_slot_runner(settings, budget, warm=warm) as runner:
        yield runner


@asynccontextmanager
async def open_slot_runner(
    settings: WorkerSettings, budget: HostBudget, name: str = "", *, warm: int = 0
) -> AsyncIterator[ProcessRunner]:
    """One slot among those that share `budget`. Raises as `open_runner` does."""
    settings.arithmetic.check()
    first = await start_first_worker(settings)
    name = name or ("cpu0" if first.ready.gpu is None else "gpu0")
    try:
        async with first.pipe, AsyncExitStack() as stack, trio.open_nursery() as nursery:
            pool = Pool(nursery, partial(start_worker, first.settings), first.pipe, first.ready, holders=warm)
            stack.push_async_callback(pool.close)
            try:
                yield ProcessRunner(pool, first, budget, name)
            finally:
                nursery.cancel_scope.cancel()
    except BaseExceptionGroup as group:
        # background tasks handle their errors: what is alone in the group was raised in the caller's block
        if len(group.exceptions) == 1:
            raise group.exceptions[0] from None
        raise

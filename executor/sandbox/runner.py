"""Runs each session of a device slot in its own sandboxed worker process, which is killed afterwards.

The node's own process never imports torch, and one untrusted job cannot affect the next.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

import structlog
import trio

from ...protocol.contract.pools import is_large
from ...protocol.errors import DeviceBusy, DeviceFailed, ExecutionFailed, LocalError
from ...protocol.inference import InferTask
from ...protocol.language_model import ModelFiles, check_manifest, check_task
from ...protocol.limits.data import LOAD_MB_PER_S
from ...protocol.limits.shared import MICRO
from ...protocol.ports.compute import Finding, JudgingTask, Order, RevealState
from ...protocol.ports.machine import BlobFile
from ...protocol.slots import DeviceSlot
from ...protocol.units import Buffer
from ..device.class_digest import class_digest
from ..device.determinism import DEFAULT_CPU_SETTINGS, CpuSettings, DeviceChoice
from ..device.failures import UnexplainedFailure
from ..limits import WORKER_HEARTBEAT_TIMEOUT_S, WORKER_TIME_MAX_S, WORKERS_MAX
from .budget import HostBudget
from .capacity import SlotCapacity, default_memory_bytes
from .code_paths import code_paths, confirmed_finding
from .conversation import WorkerExchange
from .diagnosis import FailureDiagnosis
from .family import ProcessFamily
from .files import open_blobs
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
from .sessions import FetchChunks, ProcessJudge, ProcessWork
from .wire import LoadModel, LoadOrder

log = structlog.get_logger()


class ProcessRunner:
    """Opens the sessions of one slot. Use `open_runner` for one slot, or `open_local_slots` for a whole machine."""

    def __init__(self, pool: Pool, first: FirstWorker, budget: HostBudget, name: str) -> None:
        self._first = first
        self._budget = budget
        self._name = name
        settings = first.settings
        ready = first.ready
        self._pool = pool
        self._settings = settings
        self._fingerprint = class_digest(ready.description)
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
            log.warning("cyxnode's own GPU kernels are off", slot=name, cause=ready.kernel_fallback)
        self._work_limiter = ProcessLimiter(WORKERS_MAX)
        self._judging_limiter = ProcessLimiter(WORKERS_MAX)
        self.capacity = SlotCapacity(ready, budget, name, settings.cores)
        self.capacity.gpu_id = settings.gpu
        self._is_released = False
        self.disqualified = ""
        """Why the slot must take no jobs although its workers start."""

    def on_cores(self, name: str, cores: tuple[int, ...]) -> ProcessRunner:
        """Return a CPU slot that shares this slot's fork server and pins its sessions to `cores`."""
        first = replace(self._first, settings=replace(self._settings, cores=cores))
        return ProcessRunner(self._pool, first, self._budget, name)

    def report_gpu_problem(self, problem: LocalError) -> None:
        """Record in `description` why this slot uses the CPU although the machine has a GPU."""
        self._first = replace(self._first, gpu_problem=problem)
        self._description |= {"gpu_problem": problem.message, "gpu_fix": problem.fix}

    @property
    def slot(self) -> DeviceSlot:
        """The slot's current state.

        A GPU counts as failed while no worker can start on it. An error within a session is not enough, because an
        order can provoke one.
        """
        slot = self.capacity.slot()
        failure = self.disqualified or (self._pool.failure if slot.kind == "cuda" else "")
        runs_ranks = can_run_ranks(self._settings, self._first.ready)
        return replace(slot, failure=failure, runs_ranks=runs_ranks, is_released=self._is_released)

    @property
    def execution_class(self) -> bytes:
        """The hardware fingerprint: a digest of everything that affects bitwise results."""
        return self._fingerprint

    @property
    def description(self) -> dict[str, str]:
        """The fields of the hardware fingerprint, and details of the slot.

        The details are `device`, `sandbox` (bubblewrap, landlock or none), `seccomp`, `memory_mb` and `workers`, which
        is `forked`, or `started` where forked workers cannot be isolated. `gpu_problem`, `gpu_fix`, `kernel_fallback`
        and `sandbox_disabled` are present where they apply.
        """
        return dict(self._description)

    def prepare(self, within_s: float = 0.0) -> None:
        """Prepare a worker in the background. See `Pool.prepare`."""
        self._pool.prepare(within_s)

    async def hold(self) -> None:
        """Wait for a warm worker, and keep one ready until the matching `release`.

        Raises ExecutionFailed if none can be started, in which case no `release` is needed.
        """
        await self._pool.hold()

    def release(self) -> None:
        """Undo one call of `hold`."""
        self._pool.release()

    def discard_checkpoints(self, is_obsolete: Callable[[bytes], bool]) -> None:
        """Delete the stored checkpoints of the jobs for which `is_obsolete` returns True."""
        if self._settings.scratch is not None:
            KeptCheckpoints(self._settings.scratch, self._fingerprint).discard(is_obsolete)

    def suspend(self, suspended: bool) -> None:
        """Freeze the work sessions where they are, or let them continue."""
        self.capacity.suspend(suspended)

    def interrupt(self) -> None:
        """End the work sessions, discarding the step in progress."""
        self.capacity.interrupt()

    def set_released(self, is_released: bool) -> None:
        """Keep warm workers and jurors off the slot's GPU, or allow them again. Work sessions can still be opened."""
        if self._first.ready.gpu is not None and is_released != self._is_released:
            self._is_released = is_released
            self._pool.keep_warm(not is_released)

    async def block_gpu(self) -> None:
        """Kill the work sessions that remain on a released GPU, and make new ones wait for `unblock_gpu`."""
        if self._is_released:
            self._pool.abort_start()
            await self._work_limiter.block()
            await self._judging_limiter.wait_for_exits()
            await self._pool.wait_for_exits()

    def unblock_gpu(self) -> None:
        self._work_limiter.unblock()

    def work(self, order: Order, others: Sequence[ProcessRunner] = ()) -> AbstractAsyncContextManager[ProcessWork]:
        """Open a training or prediction session, in a warm worker if possible. At most WORKERS_MAX run at a time."""
        return self._work(order, (self, *others))

    async def judge(self, order: Order, task: JudgingTask, result: Buffer, show: RevealState) -> Finding:
        """Verify a claim as described in `code_paths.py`.

        Raises DeviceFailed if our hardware cannot give a verdict, and DeviceBusy if it only lacks free memory.
        """
        if (models := self.capacity.models) is None or self._is_released:
            return await self._judge(order, task, result, show)
        async with models.room_for_juror(task.memory_mb, needs_gpu=is_large(task.pool)):
            return await self._judge(order, task, result, show)

    async def _judge(self, order: Order, task: JudgingTask, result: Buffer, show: RevealState) -> Finding:
        async def verify(path: WorkerSettings) -> Finding:
            if path.device != "cpu" and self._is_released:
                raise DeviceBusy("the owner has paused the GPU")
            # A CPU that runs out of paid time would refuse the claim, so a large job waits for the GPU.
            if path.device != self._settings.device and is_large(task.pool) and self._is_gpu_taken(task.memory_mb):
                raise DeviceBusy("the GPU is in use")
            worker = self._pool.worker() if path == self._settings else single_worker(path)
            async with self._judging_limiter.hold(worker) as pipe:
                load = replace(_pass_files(order, pipe), memory_bytes=self.capacity.judging_ram_bytes())
                if path.device != "cpu":
                    load = replace(load, defects=self.capacity.defects)
                juror = ProcessJudge(self._open_exchange(pipe, load), _chunk_fetcher(order))
                return await juror.judge(task, result, show)

        needed_mb = task.memory_mb
        fits_gpu = needed_mb <= self.slot.vram_mb and not self._is_released
        fits_cpu = needed_mb * MICRO <= self.capacity.judging_ram_bytes()
        paths = code_paths(self._settings, fits_gpu=fits_gpu, fits_cpu=fits_cpu, large=is_large(task.pool))
        try:
            with self._budget.judging():
                return await confirmed_finding(paths, verify)
        except DeviceFailed as error:
            self.capacity.refresh()
            slot = self.slot
            free_mb = slot.vram_mb if slot.kind == "cuda" else self.capacity.judging_ram_bytes() // MICRO
            had_room = fits_gpu if slot.kind == "cuda" else fits_cpu
            if needed_mb <= slot.judging_mb and (self._is_released or not had_room or free_mb < needed_mb):
                raise DeviceBusy(f"the juror waits for {needed_mb} MB of free memory: {error}") from None
            raise

    def _is_gpu_taken(self, needed_mb: int) -> bool:
        """Return whether the owner or other programs leave less than `needed_mb` of the GPU."""
        self.capacity.refresh()
        slot = self.slot
        return self._is_released or slot.vram_mb + slot.reserved_vram_mb < needed_mb

    def inference_session(
        self, model: ModelFiles, task: InferTask
    ) -> AbstractAsyncContextManager[ProcessInferenceSession]:
        """Open a session that runs `task` on a torch language model in a worker process."""
        return self._inference_session(model, task)

    @asynccontextmanager
    async def _work(self, order: Order, group: Sequence[ProcessRunner]) -> AsyncIterator[ProcessWork]:
        for runner in group:
            if runner.capacity.models is not None:
                await runner.capacity.models.make_room_for_job()
        folder = self._settings.scratch
        contract_fingerprint = order.placement.fingerprint
        fingerprint = contract_fingerprint if contract_fingerprint in self.capacity.settings_of else self._fingerprint
        checkpoints = (
            KeptCheckpoints(folder, fingerprint).for_mode(order.mode) if folder is not None and order.job else None
        )
        async with AsyncExitStack() as stack:
            if checkpoints is not None:
                stack.callback(checkpoints.close, order.job)
            try:
                pipe = await stack.enter_async_context(self._work_limiter.hold(self._worker_for(group, fingerprint)))
            except (LocalError, UnexplainedFailure) as error:
                if self._settings.device == "cpu":
                    raise
                # Neither the order nor the mode has reached the process. The GPU is full, or is being reset.
                raise DeviceBusy(f"no worker starts on the GPU: {error}") from None
            diagnosis = FailureDiagnosis([runner.capacity for runner in group], order.mode)
            ProcessFamily(pipe.pid).pin([core for runner in group for core in runner._settings.cores])
            with scratch_file(folder) if checkpoints is None else checkpoints.open(order.job) as scratch:
                load = _pass_files(order, pipe, scratch.fileno())  # from then on the worker alone has it open
            quota = stack.enter_context(
                self._budget.scratch_quota(
                    self._name, checkpoints.path(order.job) if checkpoints else None, has_jury=order.has_jury
                )
            )
            ram_bytes = sum(runner.capacity.job_ram_bytes() for runner in group)
            ram_bytes = self.capacity.replay_ram_bytes() if contract_fingerprint else ram_bytes
            defects = tuple(defect for runner in group for defect in runner.capacity.defects)
            load = replace(
                load,
                memory_bytes=ram_bytes,
                scratch_bytes=quota or 1,
                has_jury=order.has_jury,
                mode=order.mode,
                defects=defects,
                limits_speed=order.limits_speed,
            )
            for runner in group:
                stack.enter_context(runner.capacity.leased_to(pipe, len(group)))
            max_bytes = max(self._settings.memory_bytes, self.slot.vram_mb * MICRO)
            on_work_done = partial(setattr, pipe, "serves_claim", True)
            exchange = self._open_exchange(pipe, load, lambda error: diagnosis.error_for(error, pipe.needed_bytes))
            if not order.limits_speed:
                exchange.allow_slow_steps()
                family = ProcessFamily(pipe.pid)
                pipe.shows_life = lambda: family.is_active() or any(runner.capacity.is_suspended for runner in group)
            yield ProcessWork(exchange, partial(Collector, folder, max_bytes), on_work_done)

    def _worker_for(
        self, group: Sequence[ProcessRunner], fingerprint: bytes
    ) -> AbstractAsyncContextManager[WorkerPipe]:
        """Use a warm worker, or start one if the job needs several slots or its contract's original CPU settings."""
        if fingerprint == self._fingerprint and len(group) == 1:
            return self._pool.worker()
        arithmetic = self.capacity.settings_of.get(fingerprint, self._settings.arithmetic)
        if len(group) > 1:
            return rank_worker([replace(runner._settings, arithmetic=arithmetic) for runner in group])
        return single_worker(replace(self._settings, arithmetic=arithmetic))

    @asynccontextmanager
    async def _inference_session(self, model: ModelFiles, task: InferTask) -> AsyncIterator[ProcessInferenceSession]:
        check_manifest(model.manifest)
        check_task(task)
        async with self._worker() as pipe:
            pipe.send_files(())
            load = LoadModel(model.manifest, model.program, model.weights, task)
            yield ProcessInferenceSession(self._open_exchange(pipe, load), task)

    def _open_exchange(
        self,
        pipe: WorkerPipe,
        load: object,
        diagnose: Callable[[ExecutionFailed], ExecutionFailed] = lambda error: error,
    ) -> WorkerExchange:
        settings = self._settings
        # A worker validates all its data before its first heartbeat.
        checking_s = sum(load.sizes.values()) / (LOAD_MB_PER_S * 1e6) if isinstance(load, LoadOrder) else 0.0
        return WorkerExchange(
            pipe,
            load,
            silence_max_s=settings.silence_max_s + checking_s,
            time_max_s=settings.time_max_s,
            diagnose=diagnose,
        )

    def _worker(self) -> AbstractAsyncContextManager[WorkerPipe]:
        return self._work_limiter.hold(self._pool.worker())


def _pass_files(order: Order, pipe: WorkerPipe, *extra_files: int) -> LoadOrder:
    """Pass an order's files to a worker, and return the command that describes them."""
    with open_blobs(order.blobs.values()) as files:
        pipe.send_files([*files, *extra_files])
    return LoadOrder(
        order.encoded, {cid: len(blob) for cid, blob in order.blobs.items()}, _chunk_fetcher(order) is not None
    )


def _chunk_fetcher(order: Order) -> FetchChunks | None:
    """Return the callback that fetches the rest of a partly downloaded blob, or None if all are complete."""
    return next((blob.bring for blob in order.blobs.values() if isinstance(blob, BlobFile) and blob.bring), None)


@asynccontextmanager
async def open_runner(
    *,
    sandbox: SandboxChoice = "auto",
    device: DeviceChoice = "auto",
    arithmetic: CpuSettings = DEFAULT_CPU_SETTINGS,
    warm: int = 1,
    memory_bytes: int | None = None,
    silence_max_s: float = WORKER_HEARTBEAT_TIMEOUT_S,
    time_max_s: float = WORKER_TIME_MAX_S,
    scratch: Path | None = None,
    disabled_layers: tuple[SandboxLayer, ...] = (),
) -> AsyncIterator[ProcessRunner]:
    """Probe the sandbox, start a first worker to learn the hardware fingerprint, and yield a runner.

    Set `warm` to 1 to always keep a worker ready, or to 0 to stop it when idle. `memory_bytes` is the RAM for jobs, by
    default half of the machine's. `scratch` is the folder for checkpoints. Raises LocalError if the required device or
    sandbox is unusable, and ExecutionFailed if no worker can be started.
    """
    sandbox_kind = await trio.to_thread.run_sync(choose_sandbox, sandbox)
    budget = HostBudget(memory_bytes or default_memory_bytes(), scratch=scratch)
    settings = WorkerSettings(
        sandbox_kind,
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
    """Yield the runner for one of the slots that share `budget`. Raises the same errors as `open_runner`."""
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
        # Background tasks handle their own errors, so a single exception must come from the caller's block.
        if len(group.exceptions) == 1:
            raise group.exceptions[0] from None
        raise

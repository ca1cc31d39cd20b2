"""The real Runner: each session has a worker process of its own in a sandbox, and the worker is killed afterwards.

The node's own process never imports torch, and nothing of one stranger's job can reach the next.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import structlog
import trio

from ...protocol.contract.accounts import Contract
from ...protocol.contract.statements import Kind
from ...protocol.errors import CyxError
from ...protocol.inference import InferTask
from ...protocol.messages.deal import ClaimFile
from ...protocol.order import PredictOrder, decode_order
from ...protocol.ports.compute import Finding, Order, Show
from ...protocol.ports.machine import BlobFile
from ...protocol.slots import DeviceSlot
from ..device.class_digest import class_digest
from ..device.determinism import USUAL, Arithmetic, DeviceChoice
from ..limits import WORKER_MEMORY_MAX_BYTES, WORKER_SILENCE_MAX_S, WORKER_START_MAX_S, WORKER_TIME_MAX_S, WORKERS_MAX
from ..text.model import ModelFiles, check_manifest, check_task
from .capacity import SlotCapacity
from .conversation import Conversation
from .files import opened
from .inference import ProcessInferenceSession
from .pipes import WorkerPipe
from .places import Places
from .pool import Pool, first_frame, fork
from .sandbox import GPU_SIGNS, Sandbox, SandboxChoice, choose_sandbox, worker_command
from .sessions import Bring, ProcessJudge, ProcessWork
from .wire import LoadModel, LoadOrder, Ready

log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class WorkerSettings:
    """How workers are started and when they count as hung."""

    sandbox: Sandbox
    device: DeviceChoice = "auto"
    arithmetic: Arithmetic = USUAL
    memory_bytes: int = WORKER_MEMORY_MAX_BYTES
    silence_max_s: float = WORKER_SILENCE_MAX_S
    time_max_s: float = WORKER_TIME_MAX_S  # per command of a session


class ProcessRunner:
    """Makes sessions. Get one from `open_runner`."""

    def __init__(self, pool: Pool, settings: WorkerSettings, ready: Ready) -> None:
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
        self._places = Places(WORKERS_MAX)
        self.capacity = SlotCapacity(ready.device, self._class)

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
        by one."""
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

    def work(self, order: Order) -> AbstractAsyncContextManager[ProcessWork]:
        """A training or predictions in a warm worker if there is one; at most WORKERS_MAX at a time, see `Places`."""
        return self._work(order)

    async def judge(self, order: Order, claim: ClaimFile, result: bytes, contract: Contract, show: Show) -> Finding:
        """See the port. What is condemned is looked at once more with other instructions, and the milder finding holds:
        at the edges of some operations machines differ by far more than rounding, and a buyer could send numbers that
        lie there."""

        async def look(worker: AbstractAsyncContextManager[WorkerPipe]) -> Finding:
            async with self._places.hold(worker) as pipe:
                predicts = isinstance(decode_order(order.encoded), PredictOrder)
                juror = ProcessJudge(self._talk(pipe, _hand_over(order, pipe)), _in_part(order), reads_result=predicts)
                return await juror.judge(claim, result, contract, show)

        finding = await look(self._pool.worker())
        if finding.kind not in (Kind.FALSE, Kind.OVERLOOKED):
            return finding
        try:
            again = await look(self._other_worker())
        except CyxError as error:
            log.warning("second_look_failed", cause=str(error))
            return finding
        # whoever shows nothing any more is not cleared by that
        return finding if again.kind is None else again

    def inference_session(
        self, model: ModelFiles, task: InferTask
    ) -> AbstractAsyncContextManager[ProcessInferenceSession]:
        """The same for a language model, kind torch."""
        return self._inference_session(model, task)

    @asynccontextmanager
    async def _work(self, order: Order) -> AsyncIterator[ProcessWork]:
        async with self._worker() as pipe:
            yield ProcessWork(self._talk(pipe, _hand_over(order, pipe)))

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
        return Conversation(pipe, load, silence_max_s=settings.silence_max_s, time_max_s=settings.time_max_s)

    def _worker(self) -> AbstractAsyncContextManager[WorkerPipe]:
        return self._places.hold(self._pool.worker())

    @asynccontextmanager
    async def _other_worker(self) -> AsyncIterator[WorkerPipe]:
        """One that computes with other instructions, on the processor."""
        settings = replace(self._settings, device="cpu", arithmetic=self._settings.arithmetic.other)
        settings.arithmetic.check()
        parent, ready = await start_worker(settings)
        async with parent:
            if not ready.forks:
                yield parent
                return
            async with await fork(parent) as worker:
                yield worker


def _hand_over(order: Order, pipe: WorkerPipe) -> LoadOrder:
    """Give a worker the files of an order, and make the command that says what they are."""
    with opened(order.blobs.values()) as files:
        pipe.give(files)
    return LoadOrder(order.encoded, {cid: len(blob) for cid, blob in order.blobs.items()}, _in_part(order) is not None)


def _in_part(order: Order) -> Bring | None:
    """What brings the rest of a blob that is not all here."""
    return next((blob.bring for blob in order.blobs.values() if isinstance(blob, BlobFile) and blob.bring), None)


async def start_worker(settings: WorkerSettings) -> tuple[WorkerPipe, Ready]:
    """Start a process and wait until torch is loaded in it. Raises LocalError or ExecutionFailed."""
    # CUDA reserves address space far beyond what it uses, so a bound on it would only forbid CUDA
    gpu = settings.device != "cpu"
    memory, chosen = 0 if gpu else settings.memory_bytes, settings.arithmetic
    arguments = [settings.device, str(memory), chosen.instructions, str(chosen.threads)]
    pipe = WorkerPipe.start(*worker_command(settings.sandbox, arguments, chosen.environment, gpu=gpu))
    return pipe, await first_frame(pipe, within_s=WORKER_START_MAX_S)


def _choose_device(wanted: DeviceChoice) -> DeviceChoice:
    """`auto` only where there may be a card: who asks CUDA whether there is one cannot fork any more."""
    return "cpu" if wanted == "auto" and not any(Path("/dev", name).exists() for name in GPU_SIGNS) else wanted


@asynccontextmanager
async def open_runner(
    *,
    sandbox: SandboxChoice = "auto",
    device: DeviceChoice = "auto",
    arithmetic: Arithmetic = USUAL,
    warm: int = 1,
    memory_bytes: int = WORKER_MEMORY_MAX_BYTES,
    silence_max_s: float = WORKER_SILENCE_MAX_S,
    time_max_s: float = WORKER_TIME_MAX_S,
) -> AsyncIterator[ProcessRunner]:
    """Probe the sandbox, start a first process, and learn the execution class from it.

    `warm` is 1 to have a worker at hand all the time, 0 to let it go when it is idle. Raises LocalError when the device
    or the sandbox that is demanded does not exist, ExecutionFailed when no worker can be started.
    """
    arithmetic.check()
    chosen = await trio.to_thread.run_sync(choose_sandbox, sandbox)
    settings = WorkerSettings(chosen, _choose_device(device), arithmetic, memory_bytes, silence_max_s, time_max_s)
    first, ready = await start_worker(settings)
    try:
        async with first, AsyncExitStack() as stack, trio.open_nursery() as nursery:
            pool = Pool(nursery, partial(start_worker, settings), first, ready, holders=warm)
            stack.push_async_callback(pool.close)
            try:
                yield ProcessRunner(pool, settings, ready)
            finally:
                nursery.cancel_scope.cancel()
    except BaseExceptionGroup as group:
        # background tasks handle their errors: what is alone in the group was raised in the caller's block
        if len(group.exceptions) == 1:
            raise group.exceptions[0] from None
        raise

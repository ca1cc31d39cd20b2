"""The entry point of the sandboxed process that runs untrusted jobs. Only a node starts it.

The process loads torch and reports its hardware fingerprint. If it can isolate its children from each other, it becomes
a fork server with one worker per session (see `parent.py`). Otherwise, and always on a GPU, it is the worker itself.
Either way, a worker serves a single session and is then killed.
"""

from __future__ import annotations

import fcntl
import gc
import os
import resource
import select
import sys
from collections.abc import Collection, Sequence
from dataclasses import replace
from importlib import import_module
from typing import TYPE_CHECKING, assert_never, cast

from ...common.extensions import required_part
from ...common.frame_stack import reserves_frames
from ...protocol.causes import shortened
from ...protocol.errors import CyxError, DeviceFailed, ExecutionFailed
from ...protocol.language_model import ModelFiles
from ...protocol.limits.verification import PIECE_BYTES
from ...protocol.ports.compute import BatchDone, ComputeMode, Order, TrialResult
from ...protocol.tree import Part, ShownState
from ...protocol.units import Buffer
from ..data.mapped import map_file
from ..device.determinism import CpuSettings, Instructions, configure_environment
from ..device.failures import AllocationFailed, translate_torch_errors
from ..limits import THREAD_STACK_BYTES, THREADS_PER_CORE, WORKER_TIME_MAX_S
from ..training.case import WantedChunks
from . import landlock, parent, seccomp
from .defects import why_plain_mode
from .extension import LoadedModel, TextGeneration
from .large import RESULT, pieces_of
from .sandbox import (
    GPU_FILES,
    GPU_SCRATCH,
    allow_mapped,
    disable_limits,
    limit_memory,
    limit_self,
    limit_threads,
    lower_memory_limit,
)
from .sandbox_layers import disabling_option
from .service import Service
from .wire import (
    NO_OWN_KERNELS,
    OTHER_KERNELS,
    PRIVATE_TMP,
    Alive,
    Brought,
    CheckGeneration,
    DoUnits,
    Generate,
    GenerationDone,
    JudgeClaim,
    LoadModel,
    LoadOrder,
    MemoryLease,
    Probed,
    Ready,
    Recheck,
    Rechecked,
    ResultChunk,
    ShownParts,
    ShowPart,
    StopTraining,
    TakeProbes,
    TryUnit,
    WantedResult,
)

if TYPE_CHECKING:
    import torch

    from ...protocol.ports.compute import Finding
    from ..training.judge import Judging
    from .programs import ProgramWork

Command = (
    LoadOrder
    | TryUnit
    | DoUnits
    | Recheck
    | TakeProbes
    | StopTraining
    | ShowPart
    | JudgeClaim
    | ShownParts
    | Brought
    | ResultChunk
    | LoadModel
    | Generate
    | CheckGeneration
)


@reserves_frames
def main(arguments: list[str]) -> None:
    """Run the worker. The arguments are DEVICE, MEMORY_BYTES, INSTRUCTIONS and THREADS, followed by options."""
    arithmetic, memory_bytes, gpu, options = read_arguments(arguments)
    limit_worker(options, arithmetic.threads, gpu=gpu)
    exit_on_stdin_close(True)
    worker = WorkerService(arithmetic, memory_bytes, gpu=gpu)
    worker.redirect_stdout()
    try:
        worker.start(options)
        worker.listen()
        worker.finish_sandbox()
        worker.serve()
    except BrokenPipeError:
        os._exit(0)


def read_arguments(arguments: list[str]) -> tuple[CpuSettings, int, bool, list[str]]:
    """Parse the command line into CPU settings, memory limit, whether to use a GPU, and options."""
    arithmetic = CpuSettings(cast(Instructions, arguments[2]), int(arguments[3]))
    return arithmetic, int(arguments[1]), arguments[0] != "cpu", arguments[4:]


def limit_worker(options: Collection[str], threads: int, *, gpu: bool) -> None:
    """Set the resource limits that apply before torch is loaded."""
    if disabling_option("rlimits") in options:
        disable_limits()
    limit_self(memory_bytes=None, seconds=threads * WORKER_TIME_MAX_S, gpu=gpu)


def exit_on_stdin_close(enabled: bool) -> None:
    """Enable or disable exiting on any activity on standard input.

    While torch is loading, the only possible activity is the node closing the pipe. That raises SIGIO, which terminates
    the process. A watcher thread would not survive a fork.
    """
    flags = fcntl.fcntl(0, fcntl.F_GETFL)
    fcntl.fcntl(0, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(0, fcntl.F_SETFL, flags | os.O_ASYNC if enabled else flags & ~os.O_ASYNC)
    if enabled and select.select([0], [], [], 0)[0]:
        os._exit(0)


class WorkerService(Service):
    """Serves the node's commands for one order, or for one inference task on a torch model."""

    def __init__(self, arithmetic: CpuSettings, memory_bytes: int, *, gpu: bool, ranks: int = 1) -> None:
        super().__init__()
        self._ranks = ranks
        self._arithmetic = arithmetic
        self._memory_bytes = memory_bytes
        self._gpu = gpu
        self._work: ProgramWork | None = None
        self._lease: MemoryLease | None = None

    @staticmethod
    def load_torch(arithmetic: CpuSettings) -> None:
        """Import torch without starting a thread or initializing CUDA."""
        configure_environment(arithmetic=arithmetic)
        # torch imports dill if it is installed, and dill needs a writable temporary folder.
        sys.modules["dill"] = None  # type: ignore[assignment]
        gc.disable()  # garbage collection would take a tenth of the import time
        import_module(".programs", __package__)
        gc.freeze()
        gc.enable()

    def start(self, options: Collection[str]) -> None:
        """Load torch and describe the hardware. In a fork server, this returns only in the forked workers."""
        self._uses_landlock = bool(landlock.version()) and disabling_option("landlock") not in options
        self._uses_seccomp = disabling_option("seccomp") not in options
        self._in_bubblewrap = PRIVATE_TMP in options
        self.load_torch(self._arithmetic)
        try:
            from ..device import description, determinism, startup, vram_cap
            from ..kernels import registry
            from ..training import work
            from . import programs

            self._training = work
            self._programs = programs
            self._startup = startup
            determinism.pin_torch()
            self._device = self._open_gpu(options) if self._gpu else description.CPU
            self._vram_cap = vram_cap.VramCap(self._device)
            hardware = description.describe(self._device) | {"threads": str(self._arithmetic.threads)}
        except CyxError as error:
            self._exit_with_error(error)
        exit_on_stdin_close(False)
        limit_memory(self._memory_bytes + self._pool_threads * THREAD_STACK_BYTES, gpu=self._gpu)
        self._ready = Ready(hardware, str(self._device), "no", "yes" if self._uses_landlock else "no", forks=False)
        self._ready = replace(self._ready, instruction_sets=description.describe_instruction_sets(hardware))
        if self._gpu:
            if NO_OWN_KERNELS in options:
                registry.disable_kernels("they crashed an earlier worker")
            fallback = registry.fallback_reason(self._device) or ""  # compiles the kernels, and runs their self-test
            self._ready = replace(
                self._ready, gpu=startup.gpu_memory(self._device), kernel_fallback=shortened(fallback, 300)
            )
            return
        forks, has_seccomp = parent.try_sandbox() if self._ranks == 1 else (False, False)
        if forks:
            self._ready = replace(self._ready, seccomp="yes" if has_seccomp else "no", forks=True)
            self._send(self._ready)
            parent.serve_requests()
        self._restrict_file_access()

    @property
    def _pool_threads(self) -> int:
        """The most threads that this worker has beyond those of a single-threaded one."""
        return THREADS_PER_CORE * (self._arithmetic.threads - 1)

    def _open_gpu(self, options: Collection[str]) -> torch.device:
        # Landlock must come first: it does not restrict existing threads, and the driver starts some.
        self._restrict_file_access(GPU_FILES, GPU_SCRATCH if self._in_bubblewrap else ())
        if OTHER_KERNELS in options:
            self._startup.use_other_kernels()
        return self._startup.open_gpu()

    def _restrict_file_access(self, gpu_files: Sequence[str] = (), scratch: Sequence[str] = ()) -> None:
        ranks = self._ranks > 1
        if self._uses_landlock and not landlock.restrict_to_libraries(
            gpu_files=gpu_files, scratch=scratch, ranks=ranks
        ):
            self._exit_with_error(ExecutionFailed("the worker cannot drop its access to the user's files (Landlock)"))

    def finish_sandbox(self) -> None:
        """Apply the sandbox layers that would have kept torch from loading, then tell the node that we are ready."""
        if self._in_bubblewrap or self._ready.forks or self._ranks > 1:
            limit_threads(self._ranks, self._pool_threads)
        self._training.start_threads(self._arithmetic.threads)
        seccomp_status = "yes" if self._uses_seccomp and seccomp.confine(gpu=self._gpu, ranks=self._ranks > 1) else "no"
        if self._ready.forks and seccomp_status != self._ready.seccomp:
            self._exit_with_error(ExecutionFailed("the worker can no longer filter its system calls (seccomp)"))
        if self._gpu:
            self._startup.exercise(self._device)  # if seccomp breaks the driver, fail now rather than in a job
        self._send(replace(self._ready, seccomp=seccomp_status, forks=False))

    def _send(self, message: object) -> None:
        if isinstance(message, TrialResult) or (isinstance(message, BatchDone) and message.step):
            # RAM is measured once: later the pages of a dataset that were read count as resident, too
            base_lease = self._lease or MemoryLease(
                self._ranks * 1024 * resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
            )
            lease = replace(
                base_lease, vram_bytes=self._startup.peak_vram_bytes(self._device)
            )  # CUDA graphs may add some
            if lease != self._lease:
                self._lease = lease
                super()._send(lease)
        super()._send(message)

    def _handle(self, command: Command) -> object:
        self._vram_cap.update()
        match command:
            case LoadOrder(encoded, sizes, in_part):
                if command.memory_bytes is not None:
                    lower_memory_limit(max(0, self._memory_bytes - command.memory_bytes), gpu=self._gpu)
                    self._memory_bytes = min(self._memory_bytes, command.memory_bytes)
                allow_mapped(sum(sizes.values()), scratch_bytes=command.scratch_bytes)
                self._scratch = command.scratch_bytes, self._files.pop() if command.scratch_bytes else None
                blobs = zip(sizes.items(), self._files, strict=True)
                mapped_blobs = {cid: map_file(file, size) for (cid, size), file in blobs}
                self._order = Order(
                    encoded,
                    mapped_blobs,
                    has_jury=command.has_jury,
                    mode=command.mode,
                    limits_speed=command.limits_speed,
                )
                self._defects = command.defects
                self._data_is_partial = in_part
                return Alive()
            case TryUnit(deadline, perturbed_runs):
                reason = why_plain_mode(self._order, self._defects)
                if reason and self._order.mode is not ComputeMode.PLAIN:
                    raise DeviceFailed(reason)
                return self._drive(self._work_session().attempt(deadline, perturbed_runs))
            case DoUnits(units, repeat):
                if repeat:
                    self._vram_cap.allow_whole_gpu()
                work = self._work_session()
                outcome = self._drive(work.repeat(units) if repeat else work.work(units))
                return replace(outcome, result=self._send_if_large(RESULT, outcome.result))
            case Recheck(selected_units):
                return Rechecked(self._recheck(selected_units))
            case TakeProbes(unit, keys):
                return Probed(self._drive(self._work_session().probes(unit, keys)))
            case ShowPart(leaf, part, slices):
                state = self._drive(self._work_session().show(leaf, Part(part), slices))
                return replace(state, parts={Part(part): self._send_if_large(part, state.parts[Part(part)])})
            case JudgeClaim(case):
                if why_plain_mode(self._order, self._defects):
                    self._order = replace(self._order, mode=ComputeMode.PLAIN)
                self._send(WantedResult())
                case = replace(case, delivered=self._receive_chunks()[0].get(RESULT, b""))
                fetch_chunks = self._fetch_chunks if self._data_is_partial else None
                return self._judge(
                    self._programs.judge(self._order, case, fetch_chunks, self._device, self._memory_bytes)
                )
            case StopTraining() | ShownParts() | Brought() | ResultChunk():
                return Alive()  # a late message for a command that has already finished
            case LoadModel():
                return self._load_model(command)
            case Generate():
                return GenerationDone(self._drive(self._model.generate()))
            case CheckGeneration(response):
                return self._drive(self._model.check(response))
            case _:
                assert_never(command)

    def _work_session(self) -> ProgramWork:
        """Return the order's work session, opening it on first use."""
        if self._work is None:
            self._work = self._programs.open_work(
                self._order, self._device, *self._scratch, self._memory_bytes, self._send
            )
        return self._work

    def _recheck(self, units: Sequence[int]) -> str:
        """Recheck `units` with other kernels. Running out of memory there is ignored, as it does not show a fault."""
        try:
            with translate_torch_errors():
                return self._drive(self._work_session().recheck(units))
        except AllocationFailed:
            return ""

    def _judge(self, verification: Judging) -> Finding:
        """Run a verification, forwarding its state requests to the node."""
        state: ShownState | None = None
        while True:
            self._vram_cap.update()
            try:
                request = verification.send(state)
            except StopIteration as stop:
                return cast("Finding", stop.value)
            state = None
            if request is None:
                self._heartbeat()
                continue
            self._send(request)
            state = self._receive_state()

    def _receive_state(self) -> ShownState | None:
        pieces, answer = self._receive_chunks()
        if not isinstance(answer, ShownParts) or answer.state is None:
            return None
        return replace(answer.state, parts={part: pieces.get(part.value, b"") for part in answer.state.parts})

    def _receive_chunks(self) -> tuple[dict[str, Buffer], object]:
        """Receive consecutive chunks, and return their data by name together with the command that follows."""
        buffers: dict[str, bytearray] = {}
        while isinstance(command := self._next_command(), ResultChunk):
            buffers.setdefault(command.name, bytearray()).extend(command.data)
        return {name: memoryview(data) for name, data in buffers.items()}, command

    def _send_if_large(self, name: str, data: Buffer) -> Buffer:
        """Send large data in chunks and return empty bytes. Return small data unchanged, to be sent inline."""
        if len(data) <= PIECE_BYTES:
            return data
        for piece in pieces_of(name, data):
            self._send(piece)
        return b""

    def _fetch_chunks(self, chunks: Collection[int]) -> None:
        """Have the node fetch more of the training data, in the middle of a step."""
        self._send(WantedChunks(tuple(chunks)))
        self._next_command()

    def _load_model(self, command: LoadModel) -> Alive:
        allow_mapped(0)
        model = ModelFiles(command.manifest, command.program, command.weights)
        self._model: LoadedModel = required_part(TextGeneration).load(model, command.task, self._device)
        return Alive()

    def _poll_commands(self) -> None:
        self._vram_cap.update()
        if self._work is not None and not self._commands.empty() and isinstance(self._next_command(), StopTraining):
            self._work.stop()


if __name__ == "__main__":
    main(sys.argv[1:])

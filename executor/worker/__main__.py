"""The process that a node starts to compute for strangers, never by hand: it loads torch and measures its class.

Where it can wall off its children from one another it then forks a worker for each session (`parent.py`). Elsewhere,
and on a GPU, it is the worker itself, once. Either way a worker has one task and one session,
then it is killed.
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

from ...protocol.causes import shortened
from ...protocol.errors import CyxError, DeviceFailed, ExecutionFailed
from ...protocol.limits.verification import PIECE_BYTES
from ...protocol.ports.compute import BatchDone, Order, TrialResult
from ...protocol.tree import Part, ShownState
from ...protocol.units import Buffer
from ..data.mapped import map_file
from ..device.determinism import CpuSettings, Instructions, configure_environment
from ..device.failures import OUT_OF_MEMORY, failures_named
from ..limits import THREAD_STACK_BYTES, THREADS_PER_CORE, WORKER_TIME_MAX_S
from ..text.model import ModelFiles
from ..training.case import WantedChunks
from . import landlock, parent, seccomp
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
    from ..text.generation import TorchGenerator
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


def main(arguments: list[str]) -> None:
    """Entry point: DEVICE, MEMORY_BYTES, INSTRUCTIONS, THREADS and options as arguments."""
    arithmetic, memory_bytes, gpu, options = read_arguments(arguments)
    limit_worker(options, arithmetic.threads, gpu=gpu)
    end_with_input(True)
    worker = WorkerService(arithmetic, memory_bytes, gpu=gpu)
    worker.keep_output()
    try:
        worker.start(options)
        worker.listen()
        worker.lock_in()
        worker.serve()
    except BrokenPipeError:
        os._exit(0)


def read_arguments(arguments: list[str]) -> tuple[CpuSettings, int, bool, list[str]]:
    """Arithmetic, bytes of memory, whether it computes on a GPU, and options."""
    arithmetic = CpuSettings(cast(Instructions, arguments[2]), int(arguments[3]))
    return arithmetic, int(arguments[1]), arguments[0] != "cpu", arguments[4:]


def limit_worker(options: Collection[str], threads: int, *, gpu: bool) -> None:
    """Sets the resource limits that apply before torch is loaded."""
    if disabling_option("rlimits") in options:
        disable_limits()
    limit_self(memory_bytes=None, seconds=threads * WORKER_TIME_MAX_S, gpu=gpu)


def end_with_input(wanted: bool) -> None:
    """While torch is loaded nobody reads standard input, and nothing comes there but the end of the node.

    That raises SIGIO, which ends a process. A thread could watch as well, but would not survive a fork.
    """
    flags = fcntl.fcntl(0, fcntl.F_GETFL)
    fcntl.fcntl(0, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(0, fcntl.F_SETFL, flags | os.O_ASYNC if wanted else flags & ~os.O_ASYNC)
    if wanted and select.select([0], [], [], 0)[0]:
        os._exit(0)


class WorkerService(Service):
    """One order, or one torch model with one task."""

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
        """Import it, without starting a thread or CUDA."""
        configure_environment(arithmetic=arithmetic)
        # torch takes this pickler along where it is installed, and that wants a folder for temporary files
        sys.modules["dill"] = None  # type: ignore[assignment]
        gc.disable()  # a tenth of the time would go into looking for garbage among its modules
        import_module(".programs", __package__)
        gc.freeze()
        gc.enable()

    def start(self, options: Collection[str]) -> None:
        """Load torch and measure the class. Returns in the process that is to do the work."""
        self._uses_landlock = bool(landlock.version()) and disabling_option("landlock") not in options
        self._uses_seccomp = disabling_option("seccomp") not in options
        self.load_torch(self._arithmetic)
        try:
            from ..device import description, determinism, startup
            from ..kernels import registry
            from ..text import generation
            from ..training import work
            from . import programs

            # one by one, since mypy checks a module's names only through a single assignment
            self._training = work
            self._programs = programs
            self._generation = generation
            self._startup = startup
            determinism.pin_torch()
            self._device = self._open_gpu(options) if self._gpu else description.CPU
            described = description.describe(self._device) | {"threads": str(self._arithmetic.threads)}
        except CyxError as error:
            self._give_up(error)
        end_with_input(False)
        limit_memory(self._memory_bytes + self._pool_threads * THREAD_STACK_BYTES, gpu=self._gpu)
        self._ready = Ready(described, str(self._device), "no", "yes" if self._uses_landlock else "no", forks=False)
        if self._gpu:
            fallback = registry.fallback_reason(self._device) or ""  # compiles the kernels, and runs their self-test
            self._ready = replace(
                self._ready, gpu=startup.gpu_memory(self._device), kernel_fallback=shortened(fallback, 300)
            )
            return
        forks, filters = parent.try_sandbox() if self._ranks == 1 else (False, False)
        if forks:
            self._ready = replace(self._ready, seccomp="yes" if filters else "no", forks=True)
            self._send(self._ready)
            parent.serve_requests()
        self._give_up_files()

    @property
    def _pool_threads(self) -> int:
        """The most threads that this worker has beyond those of a single-threaded one."""
        return THREADS_PER_CORE * (self._arithmetic.threads - 1)

    def _open_gpu(self, options: Collection[str]) -> torch.device:
        # first, because Landlock does not reach threads that exist already, and the driver starts some
        self._give_up_files(GPU_FILES, GPU_SCRATCH if PRIVATE_TMP in options else ())
        if OTHER_KERNELS in options:
            self._startup.use_other_kernels()
        return self._startup.open_gpu()

    def _give_up_files(self, gpu_files: Sequence[str] = (), scratch: Sequence[str] = ()) -> None:
        ranks = self._ranks > 1
        if self._uses_landlock and not landlock.keep_to_libraries(gpu_files=gpu_files, scratch=scratch, ranks=ranks):
            self._give_up(ExecutionFailed("the worker cannot drop its access to the user's files (Landlock)"))

    def lock_in(self) -> None:
        """The last walls, which torch could not have been loaded behind. Then the node may send a task."""
        limit_threads(self._ranks, self._pool_threads)
        self._training.start_threads(self._arithmetic.threads)
        confined = "yes" if self._uses_seccomp and seccomp.confine(gpu=self._gpu, ranks=self._ranks > 1) else "no"
        if self._ready.forks and confined != self._ready.seccomp:
            self._give_up(ExecutionFailed("the worker can no longer filter its system calls (seccomp)"))
        if self._gpu:
            self._startup.exercise(self._device)  # a driver that minds the filter fails now, and not in a job
        self._send(replace(self._ready, seccomp=confined, forks=False))

    def _send(self, message: object) -> None:
        if isinstance(message, TrialResult | BatchDone):
            # RAM is measured once: later the pages of a dataset that were read count as resident, too
            first = self._lease or MemoryLease(self._ranks * 1024 * resource.getrusage(resource.RUSAGE_SELF).ru_maxrss)
            lease = replace(first, vram_bytes=self._startup.peak_vram_bytes(self._device))  # CUDA graphs may add some
            if lease != self._lease:
                self._lease = lease
                super()._send(lease)
        super()._send(message)

    def _answer(self, command: Command) -> object:
        match command:
            case LoadOrder(encoded, sizes, in_part):
                if command.memory_bytes is not None:
                    lower_memory_limit(max(0, self._memory_bytes - command.memory_bytes), gpu=self._gpu)
                    self._memory_bytes = min(self._memory_bytes, command.memory_bytes)
                allow_mapped(sum(sizes.values()), scratch_bytes=command.scratch_bytes)
                self._scratch = command.scratch_bytes, self._files.pop() if command.scratch_bytes else None
                blobs = zip(sizes.items(), self._files, strict=True)
                self._order = Order(encoded, {cid: map_file(file, size) for (cid, size), file in blobs})
                self._in_part = in_part
                return Alive()
            case TryUnit(deadline, perturbed_runs):
                return self._drive(self._working().attempt(deadline, perturbed_runs))
            case DoUnits(units, repeat):
                work = self._working()
                done = self._drive(work.repeat(units) if repeat else work.work(units))
                return replace(done, result=self._ahead(RESULT, done.result))
            case Recheck(drawn):
                return Rechecked(self._recheck(drawn))
            case TakeProbes(unit, keys):
                return Probed(self._drive(self._working().probes(unit, keys)))
            case ShowPart(leaf, part, slices):
                shown = self._drive(self._working().show(leaf, Part(part), slices))
                return replace(shown, parts={Part(part): self._ahead(part, shown.parts[Part(part)])})
            case JudgeClaim(case):
                self._send(WantedResult())
                case = replace(case, delivered=self._gather()[0].get(RESULT, b""))
                return self._judge(
                    self._programs.judge(self._order, case, self._bring if self._in_part else None, self._device)
                )
            case StopTraining() | ShownParts() | Brought() | ResultChunk():
                return Alive()  # it came when there was nothing to stop any more
            case LoadModel():
                return self._load_model(command)
            case Generate():
                return GenerationDone(self._drive(self._generation.generate(self._writer)))
            case CheckGeneration(claimed):
                return self._drive(self._generation.check(self._writer, claimed))
            case _:
                assert_never(command)

    def _working(self) -> ProgramWork:
        """The order, loaded when it is first needed."""
        if self._work is None:
            self._work = self._programs.open_work(self._order, self._device, *self._scratch, self._memory_bytes)
        return self._work

    def _recheck(self, units: Sequence[int]) -> str:
        """Other kernels may need more memory than this session has. That says nothing about the work."""
        try:
            with failures_named():
                return self._drive(self._working().recheck(units))
        except DeviceFailed as error:
            if str(error).startswith(OUT_OF_MEMORY):
                return ""
            raise

    def _judge(self, looking: Judging) -> Finding:
        """Ask the node for what the juror wants."""
        shown: ShownState | None = None
        while True:
            try:
                wanted = looking.send(shown)
            except StopIteration as stop:
                return cast("Finding", stop.value)
            shown = None
            if wanted is None:
                self._live()
                continue
            self._send(wanted)
            shown = self._shown()

    def _shown(self) -> ShownState | None:
        pieces, answer = self._gather()
        if not isinstance(answer, ShownParts) or answer.state is None:
            return None
        return replace(answer.state, parts={part: pieces.get(part.value, b"") for part in answer.state.parts})

    def _gather(self) -> tuple[dict[str, Buffer], object]:
        """The pieces that come next, joined by their names, and the command after them."""
        joined: dict[str, bytearray] = {}
        while isinstance(command := self._next_command(), ResultChunk):
            joined.setdefault(command.name, bytearray()).extend(command.data)
        return {name: memoryview(data) for name, data in joined.items()}, command

    def _ahead(self, name: str, data: Buffer) -> Buffer:
        """Send what is large in pieces. Returns what is left for the message."""
        if len(data) <= PIECE_BYTES:
            return data
        for piece in pieces_of(name, data):
            self._send(piece)
        return b""

    def _bring(self, chunks: Collection[int]) -> None:
        """Have the node fetch more of the training data, in the middle of a step."""
        self._send(WantedChunks(tuple(chunks)))
        self._next_command()

    def _load_model(self, command: LoadModel) -> Alive:
        allow_mapped(0)
        model = ModelFiles(command.manifest, command.program, command.weights)
        self._writer: TorchGenerator = self._generation.TorchGenerator(model, command.task, self._device)
        return Alive()

    def _look_up(self) -> None:
        if self._work is not None and not self._commands.empty() and isinstance(self._next_command(), StopTraining):
            self._work.stop()


if __name__ == "__main__":
    main(sys.argv[1:])

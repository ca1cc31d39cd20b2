"""Opens the slots of this machine: one for each visible GPU, and one for each group of CPU cores."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import structlog
import trio

from ..protocol.errors import LocalError
from ..protocol.limits.shared import MICRO
from ..protocol.slots import SLOT_MEMORY_MIN_MB, DeviceSlot
from .device.cores import CoreGroups, default_threads, split_cores
from .device.determinism import CpuSettings, DeviceChoice, InstructionsChoice, choose_instructions
from .sandbox.budget import HostBudget
from .sandbox.capacity import default_memory_bytes
from .sandbox.launch import WorkerSettings, gpus_to_try, no_gpu
from .sandbox.runner import ProcessRunner, open_slot_runner
from .sandbox.sandbox import SandboxChoice, choose_sandbox, require_sandbox
from .sandbox.sandbox_layers import SandboxLayer
from .slot_set import SlotSet

log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class SlotPlan:
    """The operator's settings for this machine's slots.

    Without `cpu_slots`, a machine that has no usable GPU gets one unpinned CPU slot.
    """

    device: DeviceChoice = "auto"
    cpu_slots: int | None = None
    threads: int | None = None  # per job; by default all physical cores of a CPU slot
    instructions: InstructionsChoice = "auto"
    sandbox: SandboxChoice = "auto"
    memory_bytes: int | None = None  # RAM for all jobs together; by default half of the machine's
    scratch: Path | None = None  # folder for checkpoints
    scratch_bytes: int | None = None
    pinned: bool = True  # False where Ray has granted a number of CPUs, and not particular cores
    disable_gpu_sandbox: tuple[SandboxLayer, ...] = ()


@asynccontextmanager
async def open_local_slots(plan: SlotPlan) -> AsyncIterator[tuple[SlotSet, list[ProcessRunner]]]:
    """Open this machine's slots, and yield the slot set and its runners, GPUs first.

    An unusable GPU is skipped with a warning. Raises LocalError if the machine cannot meet the plan, and
    ExecutionFailed if no worker can be started.
    """
    if plan.cpu_slots is not None and plan.device == "cuda":
        fix = "leave out --slots, or use --device auto for both; CUDA_VISIBLE_DEVICES selects GPUs"
        raise LocalError("counts CPU slots, and --device cuda allows none", field="slots", fix=fix)
    cores = None if plan.cpu_slots is None else _core_groups(plan, plan.cpu_slots)
    budget = HostBudget(plan.memory_bytes or default_memory_bytes(), 1, plan.scratch, plan.scratch_bytes)
    await trio.to_thread.run_sync(require_sandbox, plan.sandbox)
    sandbox = await trio.to_thread.run_sync(choose_sandbox, plan.sandbox)
    arithmetic = CpuSettings(choose_instructions(plan.instructions), plan.threads or 1)
    cpu_settings = WorkerSettings(sandbox, budget.memory_bytes, "cpu", arithmetic, scratch=plan.scratch)
    runners = list[ProcessRunner]()
    unusable = list[DeviceSlot]()
    problems = list[LocalError]()
    async with AsyncExitStack() as stack:
        try:
            gpus = [] if plan.device == "cpu" else await trio.to_thread.run_sync(gpus_to_try)
        except LocalError as error:
            if plan.device == "cuda":
                raise
            log.warning("the GPU cannot be used, so jobs run on the CPU", cause=error.message, fix=error.fix)
            gpus = []
            problems = [error]
        if plan.cpu_slots is not None and plan.pinned:
            _check_memory(budget.memory_bytes, len(gpus) + plan.cpu_slots)
        for index, gpu in enumerate(gpus):
            gpu_settings = replace(cpu_settings, device="cuda", gpu=gpu, disabled_layers=plan.disable_gpu_sandbox)
            name = f"gpu{index}"
            try:
                runners.append(await stack.enter_async_context(open_slot_runner(gpu_settings, budget, name)))
            except LocalError as error:
                problems.append(error)
                failure = f"{error.message} (fix: {error.fix})"
                unusable.append(DeviceSlot("cuda", (), 0, 0, precisions=(), name=name, gpu_id=gpu, failure=failure))
        if plan.device == "cuda" and not runners:
            raise problems[0] if problems else no_gpu()
        for slot in unusable:
            log.warning("a GPU cannot be used", slot=slot.name, cause=slot.failure)
        has_cpu_slot = cores is not None or not runners
        if has_cpu_slot:
            threads = cores.threads if cores else plan.threads or default_threads()
            settings = replace(cpu_settings, arithmetic=replace(arithmetic, threads=threads))
            cpu = await stack.enter_async_context(open_slot_runner(settings, budget, "cpu0"))
            if problems and not runners:
                cpu.report_gpu_problem(problems[0])
            groups = ((),) if cores is None else cores.groups
            runners += [cpu.on_cores(f"cpu{index}", group) for index, group in enumerate(groups)]
        budget.slot_count = len(runners)
        slots = SlotSet(runners, None if has_cpu_slot else partial(open_slot_runner, cpu_settings, budget, "spare"))
        slots.unusable = unusable
        yield slots, runners


def _check_memory(memory_bytes: int, count: int) -> None:
    if count > 1 and (slot_mb := memory_bytes // count // MICRO) < SLOT_MEMORY_MIN_MB:
        message = f"each of {count} slots would have {slot_mb} MB of RAM, and a job needs {SLOT_MEMORY_MIN_MB} MB"
        raise LocalError(message, field="slots", fix="use fewer slots, or raise --max-memory or --memory")


def _core_groups(plan: SlotPlan, count: int) -> CoreGroups:
    return split_cores(count, plan.threads) if plan.pinned else CoreGroups(((),) * count, plan.threads or 1)

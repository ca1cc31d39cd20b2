"""Measures a node's throughput and checks that its GPUs agree with its CPU, in child processes."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Mapping, Sequence
from hashlib import sha256
from pathlib import Path
from typing import TypeVar

import msgspec
import structlog
import trio

from .. import __version__
from ..executor.device.determinism import CpuSettings
from ..executor.device.failures import reports_no_memory
from ..executor.sandbox.capacity import SlotCapacity
from ..executor.sandbox.defects import Defect
from ..executor.sandbox.runner import ProcessRunner
from ..executor.sandbox.wire import NO_OWN_KERNELS
from ..protocol.causes import cause_of_exit
from ..protocol.errors import DeviceFailed, ExecutionFailed, LocalError, TransientError
from ..protocol.order import encode_order
from ..protocol.ports.compute import Compute, Order
from ..protocol.precision import parse_precision
from ..protocol.slots import DeviceSlot, Placement, device_text, judging_mb
from ..scheduler.worker.bidding.leaser import SlotLeaser
from .expected_gpu import CHECKED_FOLDER

MEASURED_AFTER_S = 60.0
"""The delay before the CPU is measured, since the machine is busy while a node or a network starts."""
TIMEOUTS_S = {"throughput": 120.0, "compare": 600.0, "compare-plain": 600.0}
TESTED_OPERATORS = {
    "mlp": "",  # It has only what every job needs.
    "cnn": "batch_norm",
    "vgg": "conv",
    "transformer": "scaled_dot_product_attention",
    "packed QLoRA": "packed_attention",
}
"""The start-up tests, each with the operator that a job must not have if the test fails. See `Defect`."""
WITHOUT_KERNELS = "NF4 takes several kernels and checkpoints are hashed on the CPU, which is slower"
T = TypeVar("T")
log = structlog.get_logger()


def slot_lines(slots: Sequence[DeviceSlot], description: Mapping[str, str]) -> list[str]:
    """Describe the hardware for a node's startup message. `description` is `Compute.description`."""
    lines = []
    for slot in slots:
        vram = f" and {slot.vram_mb} MB of VRAM" if slot.kind == "cuda" else ""
        state = f"NOT used: {slot.failure}" if slot.failure else f"{slot.ram_mb} MB of RAM{vram} for jobs"
        lines.append(f"slot {slot.name}: {device_text(slot)}, {state}")
    lines.append(f"verifies jobs of up to {judging_mb(slots)} MB")
    if "gpu_problem" in description:
        lines.append(f"the GPU is NOT used: {description['gpu_problem']} (fix: {description['gpu_fix']})")
    if "kernel_fallback" in description:
        lines.append(f"{WITHOUT_KERNELS}: {description['kernel_fallback']}")
    return lines


async def qualify_gpus(
    runners: Sequence[ProcessRunner], cpu_settings: CpuSettings, folder: Path, notify: Callable[[str], None]
) -> None:
    """Qualify each GPU and keep a warm worker on it.

    A GPU that fails is disabled. If that leaves no usable slot, its error is raised.
    """
    for runner in (runner for runner in runners if runner.slot.kind == "cuda"):
        try:
            await qualify_gpu(runner.capacity, cpu_settings, folder, notify)
            await runner.hold()  # Starting CUDA takes longer than a buyer waits for a trial.
        except (LocalError, ExecutionFailed) as error:
            runner.disqualified = str(error)
            if all(candidate.slot.failure for candidate in runners):
                raise


async def qualify_gpu(
    capacity: SlotCapacity, cpu_settings: CpuSettings, folder: Path, notify: Callable[[str], None]
) -> None:
    """Compare a GPU with the CPU, once per hardware and version, and measure its throughput.

    A test that fails or crashes disables only what it has tested, and is repeated at the next start. Raises LocalError
    if the GPU has no free memory, or cannot train even the simplest model in float32.
    """
    slot = capacity.slot()
    unchecked = [name for name in slot.precisions if not _marker(folder, slot, name).exists()]
    if unchecked:
        notify("comparing this GPU with the CPU, once for each driver and version")
        capacity.defects = await _find_defects(capacity, cpu_settings, unchecked)
    for precision in set(unchecked) - {defect.precision for defect in capacity.defects}:
        (folder / CHECKED_FOLDER).mkdir(parents=True, exist_ok=True)
        _marker(folder, slot, precision).touch()
    for defect in capacity.defects:
        jobs = f"{defect.precision} jobs" + (f" with {defect.operator}" if defect.operator else "")
        if defect.precision not in capacity.precisions:
            continue
        if defect.passes_in_plain_mode:
            notify(f"{jobs} run in the plain mode, since a test fails otherwise: {defect.problem}")
        elif defect.precision == "bf16" and defect.operator in ("", "packed_attention"):
            # Buyers then choose float32 for their fine-tunings.
            notify(f"no bf16 jobs are taken, since jurors would not accept them: {defect.problem}")
            capacity.precisions = ("float32",)
        else:
            notify(f"no {jobs} are taken, since jurors would not accept them: {defect.problem}")
    try:
        capacity.mflop_per_s = await _run_on_gpu("throughput", int, capacity, cpu_settings, capacity.precisions)
    except DeviceFailed as error:
        notify(f"the GPU's speed cannot be measured, so its first bids use an estimate: {error}")
    else:
        log.info("speed measured", mflop_per_s=capacity.mflop_per_s)


async def _find_defects(
    capacity: SlotCapacity, cpu_settings: CpuSettings, precisions: Sequence[str]
) -> tuple[Defect, ...]:
    """Run the start-up tests, and repeat those that fail in the plain mode."""

    async def run_alone(task: str, test: str) -> str:
        try:
            return (await _run_on_gpu(task, str, capacity, cpu_settings, [test]))[test]
        except DeviceFailed as error:
            return f"{test.partition(':')[2]}: {error}"

    tests = [f"{precision}:{model}" for precision in precisions for model in TESTED_OPERATORS]
    try:
        problems = await _run_on_gpu("compare", str, capacity, cpu_settings, tests)
    except DeviceFailed as error:
        log.warning("a start-up test crashed, so each runs in a process of its own", cause=str(error))
        problems = {}
    defects = []
    for test in tests:
        if problem := problems[test] if test in problems else await run_alone("compare", test):
            plain_problem = await run_alone("compare-plain", test)
            if plain_problem and test == "float32:mlp":
                fix = "run `cyxnode doctor --gpu` and report its result; --device cpu works without the GPU"
                raise LocalError(f"jurors would reject what this GPU computes: {problem}", field="device", fix=fix)
            precision, model = test.split(":")
            defects.append(Defect(precision, TESTED_OPERATORS[model], problem, passes_in_plain_mode=not plain_problem))
    return tuple(defects)


async def measure_cpu(
    leaser: SlotLeaser, slot: DeviceSlot, cpu_settings: CpuSettings, is_paused: Callable[[], bool] = lambda: False
) -> None:
    """Measure a CPU slot once the node and its machine are idle. Until then, bids use the earlier estimate."""
    while True:
        await trio.sleep(MEASURED_AFTER_S)
        if leaser.busy or is_paused() or os.getloadavg()[0] > (os.cpu_count() or 1):
            continue
        try:
            throughputs = await measure_slot(slot, cpu_settings)
        except TransientError:
            log.info("speed not measured yet", cause="the machine is busy with other things")
            continue
        except DeviceFailed as error:
            log.warning("speed not measured", cause=str(error))
            return
        log.info("speed measured", mflop_per_s=throughputs)
        for precision, mflop_per_s in throughputs.items():
            leaser.throughput_of(slot).measured(mflop_per_s, parse_precision(precision))
        return


async def measure_throughput(compute: Compute, slot: DeviceSlot, cpu_settings: CpuSettings) -> int:
    """Return a slot's float32 MFLOP/s, measuring it if necessary. Raises DeviceFailed or TransientError."""
    if slot.failure or (slot.host and not slot.mflop_per_s):
        raise DeviceFailed(slot.failure or f"machine {slot.host} was too busy")
    if mflop_per_s := slot.mflop_per_s.get("float32"):
        return mflop_per_s
    if slot.kind == "cpu":
        return await _measure_by_trial(compute, slot)
    return (await _run("throughput", int, slot, cpu_settings, ["float32"]))["float32"]


async def _measure_by_trial(compute: Compute, slot: DeviceSlot) -> int:
    """Time the reference order as a job's trial. The slot's worker has PyTorch loaded, so a start need not wait for it.

    Raises DeviceFailed if the trial fails, and TransientError if it times out.
    """
    from .hardware.reference import CPU_SHAPE, ROUNDS, one_step_order, reference_document  # It loads NumPy.

    train_order, blobs = one_step_order(reference_document(*CPU_SHAPE), "float32")
    order = Order(encode_order(train_order), blobs, placement=Placement((slot.name,)), has_jury=False)
    with trio.move_on_after(TIMEOUTS_S["throughput"]):
        try:
            async with compute.work(order) as session:
                trials = [await session.attempt() for _ in range(ROUNDS)]
        except (LocalError, ExecutionFailed) as error:
            raise DeviceFailed(str(error)) from None
        fastest = min(trials, key=lambda trial: trial.unit_ms)
        if fastest.objection:
            raise DeviceFailed(fastest.objection)
        return max(1, 1_000 * fastest.work_mflop // fastest.unit_ms)
    raise TransientError(f"it takes more than {TIMEOUTS_S['throughput']:.0f} s")


async def measure_slot(slot: DeviceSlot, cpu_settings: CpuSettings) -> dict[str, int]:
    """Measure a local slot's MFLOP/s for each precision. Raises DeviceFailed or TransientError."""
    return await _run("throughput", int, slot, cpu_settings, slot.precisions)


def _marker(folder: Path, slot: DeviceSlot, precision: str) -> Path:
    return folder / CHECKED_FOLDER / f"{precision}-{sha256(slot.fingerprint + __version__.encode()).hexdigest()[:16]}"


async def _run_on_gpu(
    task: str, value_type: type[T], capacity: SlotCapacity, cpu_settings: CpuSettings, names: Sequence[str]
) -> dict[str, T]:
    """Run a task like `_run`. Raises LocalError if memory is short, and DeviceFailed if the task crashes or hangs."""
    options = [] if capacity.has_own_kernels else [NO_OWN_KERNELS]
    try:
        return await _run(task, value_type, capacity.slot(), cpu_settings, [*names, *options])
    except (DeviceFailed, TransientError) as error:
        if not (isinstance(error, DeviceFailed) and error.is_out_of_memory):
            raise DeviceFailed(str(error)) from None
        fix = "stop other programs that use the GPU, or run `cyxnode doctor --gpu` to see what fails"
        raise LocalError(f"the GPU cannot be measured: {error}", field="device", fix=fix) from None


async def _run(
    task: str, value_type: type[T], slot: DeviceSlot, cpu_settings: CpuSettings, precisions: Sequence[str]
) -> dict[str, T]:
    """Run a task of `node.hardware` in a child process, and return its result for each precision or test.

    Raises DeviceFailed if the process fails, and TransientError if it times out.
    """
    arguments = [task, slot.kind, cpu_settings.instructions, str(slot.threads), *precisions]
    command = [sys.executable, "-s", "-P", "-m", "cyxnode.node.hardware", *arguments]
    # The allocator's settings count only at the start of a process, and a job's process has them too.
    environment = {
        **os.environ,
        **cpu_settings.environment,
        **({"CUDA_VISIBLE_DEVICES": slot.gpu_id} if slot.gpu_id else {}),
    }
    with trio.move_on_after(TIMEOUTS_S[task]):
        process = await trio.run_process(
            command,
            capture_stdout=True,
            capture_stderr=True,
            check=False,
            env=environment,
            start_new_session=True,
            deliver_cancel=_kill,
        )
        if process.returncode == 0:
            return {
                name: msgspec.convert(value, value_type) for name, value in msgspec.json.decode(process.stdout).items()
            }
        last_line = process.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        cause = cause_of_exit(process.returncode, process.stderr)
        raise DeviceFailed(cause, is_out_of_memory=reports_no_memory(last_line))
    raise TransientError(f"it takes more than {TIMEOUTS_S[task]:.0f} s")


async def _kill(process: trio.Process) -> None:
    """Kill the child outright. It has nothing to clean up, and would be slow to exit on a busy machine."""
    process.kill()

"""A node measures its hardware in a process beside it: its throughput, and whether its GPU agrees with its CPU."""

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
from ..executor.worker.capacity import SlotCapacity
from ..executor.worker.runner import ProcessRunner
from ..protocol.causes import cause_of_exit
from ..protocol.errors import DeviceFailed, ExecutionFailed, LocalError, TransientError
from ..protocol.precision import parse_precision
from ..protocol.slots import DeviceSlot, device_text, judging_mb
from ..scheduler.worker.bidding import Bidder

MEASURED_AFTER_S = 60.0  # a machine has enough to do while a node, or a whole network, is being started
TIMEOUTS_S = {"throughput": 120.0, "compare": 600.0}
CHECKED_FOLDER = "gpu-checked"  # an empty file for each precision, hardware and version that has passed
WITHOUT_KERNELS = "NF4 takes several kernels and checkpoints are hashed on the CPU, which is slower"
T = TypeVar("T")
log = structlog.get_logger()


def slot_lines(slots: Sequence[DeviceSlot], about: Mapping[str, str]) -> list[str]:
    """What a starting node tells its operator about its hardware. `about` is `Compute.description`."""
    lines = []
    for slot in slots:
        vram = f" and {slot.vram_mb} MB of VRAM" if slot.kind == "cuda" else ""
        state = f"NOT used: {slot.failure}" if slot.failure else f"{slot.ram_mb} MB of RAM{vram} for jobs"
        lines.append(f"slot {slot.name}: {device_text(slot)}, {state}")
    lines.append(f"verifies jobs of up to {judging_mb(slots)} MB")
    if "gpu_problem" in about:
        lines.append(f"the GPU is NOT used: {about['gpu_problem']} (fix: {about['gpu_fix']})")
    if "kernel_fallback" in about:
        lines.append(f"{WITHOUT_KERNELS}: {about['kernel_fallback']}")
    return lines


async def qualify_gpus(
    runners: Sequence[ProcessRunner], arithmetic: CpuSettings, folder: Path, say: Callable[[str], None]
) -> None:
    """Keep a worker warm on each GPU, and qualify it. One that fails loses its slot; if no slot is left, this raises
    its LocalError."""
    for runner in (runner for runner in runners if runner.slot.kind == "cuda"):
        try:
            await qualify_gpu(runner.capacity, arithmetic, folder, say)
            await runner.hold()  # CUDA starts more slowly than a buyer waits for a trial
        except (LocalError, ExecutionFailed) as error:
            runner.disqualified = str(error)
            if all(one.slot.failure for one in runners):
                raise


async def qualify_gpu(
    capacity: SlotCapacity, arithmetic: CpuSettings, folder: Path, say: Callable[[str], None]
) -> None:
    """Before a GPU node takes work: compare GPU and CPU, once for this hardware and version, and measure throughput.
    A GPU that fails in bf16 works in float32 only; for one that fails in float32 this raises LocalError."""
    slot = capacity.slot()
    unchecked = [one for one in slot.precisions if not _marker(folder, slot, one).exists()]
    if unchecked:
        say("comparing this GPU with the CPU, once for each driver and version")
        for precision, problem in (await _required("compare", str, slot, arithmetic, unchecked)).items():
            if not problem:
                (folder / CHECKED_FOLDER).mkdir(parents=True, exist_ok=True)
                _marker(folder, slot, precision).touch()
            elif precision == "float32":
                fix = "run `cyxnode doctor --gpu` and report its result; --device cpu works without the GPU"
                raise LocalError(f"jurors would reject what this GPU computes: {problem}", field="device", fix=fix)
            else:
                say(f"no {precision} jobs are taken, since jurors would not accept them: {problem}")
                capacity.precisions = tuple(one for one in capacity.precisions if one != precision)
    capacity.mflop_per_s = await _required("throughput", int, slot, arithmetic, capacity.precisions)
    log.info("speed measured", mflop_per_s=capacity.mflop_per_s)


async def measure_cpu(
    bidder: Bidder, slot: DeviceSlot, arithmetic: CpuSettings, is_paused: Callable[[], bool] = bool
) -> None:
    """Measure a CPU node once it and its machine are idle. Until then it bids by what it knew before."""
    while True:
        await trio.sleep(MEASURED_AFTER_S)
        if bidder.busy or is_paused() or os.getloadavg()[0] > (os.cpu_count() or 1):
            continue
        try:
            figures = await measure_slot(slot, arithmetic)
        except TransientError:
            log.info("speed not measured yet", cause="the machine is busy with other things")
            continue
        except DeviceFailed as error:
            log.warning("speed not measured", cause=str(error))
            return
        log.info("speed measured", mflop_per_s=figures)
        for precision, mflop_per_s in figures.items():
            bidder.pace_of(slot).measured(mflop_per_s, parse_precision(precision))
        return


async def measure_throughput(slot: DeviceSlot, arithmetic: CpuSettings) -> int:
    """MFLOP/s of a slot in float32, measured now unless it is known. Raises DeviceFailed or TransientError."""
    if slot.failure or (slot.host and not slot.mflop_per_s):
        raise DeviceFailed(slot.failure or f"machine {slot.host} was too busy")
    return slot.mflop_per_s.get("float32") or (await _run("throughput", int, slot, arithmetic, ["float32"]))["float32"]


async def measure_slot(slot: DeviceSlot, arithmetic: CpuSettings) -> dict[str, int]:
    """MFLOP/s of a slot of this machine by precision. Raises DeviceFailed or TransientError."""
    return await _run("throughput", int, slot, arithmetic, slot.precisions)


def _marker(folder: Path, slot: DeviceSlot, precision: str) -> Path:
    return folder / CHECKED_FOLDER / f"{precision}-{sha256(slot.fingerprint + __version__.encode()).hexdigest()[:16]}"


async def _required(
    task: str, kind: type[T], slot: DeviceSlot, arithmetic: CpuSettings, precisions: Sequence[str]
) -> dict[str, T]:
    try:
        return await _run(task, kind, slot, arithmetic, precisions)
    except (DeviceFailed, TransientError) as error:
        fix = "stop other programs that use the GPU, or run `cyxnode doctor --gpu` to see what fails"
        raise LocalError(f"the GPU cannot be measured: {error}", field="device", fix=fix) from None


async def _run(
    task: str, kind: type[T], slot: DeviceSlot, arithmetic: CpuSettings, precisions: Sequence[str]
) -> dict[str, T]:
    """By precision. Raises DeviceFailed, or TransientError when it takes too long."""
    arguments = [task, slot.kind, arithmetic.instructions, str(slot.threads), *precisions]
    command = [sys.executable, "-s", "-P", "-m", "cyxnode.node.hardware", *arguments]
    environment = {**os.environ, **({"CUDA_VISIBLE_DEVICES": slot.gpu_id} if slot.gpu_id else {})}
    with trio.move_on_after(TIMEOUTS_S[task]):
        done = await trio.run_process(
            command, capture_stdout=True, capture_stderr=True, check=False, env=environment, start_new_session=True,
            deliver_cancel=_kill,
        )  # fmt: skip
        if done.returncode == 0:
            return {name: msgspec.convert(one, kind) for name, one in msgspec.json.decode(done.stdout).items()}
        raise DeviceFailed(cause_of_exit(done.returncode, done.stderr))
    raise TransientError(f"it takes more than {TIMEOUTS_S[task]:.0f} s")


async def _kill(process: trio.Process) -> None:
    """It has nothing to tidy up, and on a busy machine would take long over it."""
    process.kill()

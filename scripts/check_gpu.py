"""`make gpu`: checks everything about this machine's GPU that tests without one cannot, and writes a report.

    .venv/bin/python scripts/check_gpu.py [--out build/gpu-report.md] [--no-benchmark] [--device cpu]

Exit code 0: all checks passed, or the machine has no GPU. 1: a check failed, or the GPU cannot be used.
`--device cpu` runs the same checks with the CPU in the GPU's place, which tries this script itself.
"""

from __future__ import annotations

import argparse
import json
import os
import platform
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
import trio

from cyxnode import __version__
from cyxnode.executor.device.availability import find_gpu
from cyxnode.executor.device.determinism import DeviceChoice, choose_device, configure_environment, pin_torch
from cyxnode.executor.local_slots import SlotPlan, open_local_slots
from cyxnode.executor.worker import landlock
from cyxnode.executor.worker.launch import gpus_to_try
from cyxnode.executor.worker.runner import ProcessRunner, open_runner
from cyxnode.protocol.errors import CyxError, LocalError
from cyxnode.protocol.order import encode_order
from cyxnode.protocol.ports.compute import Order
from cyxnode.protocol.precision import PRECISIONS
from cyxnode.protocol.units import Precision

if TYPE_CHECKING:
    import torch

ROOT = Path(__file__).resolve().parents[1]


@dataclass(frozen=True, slots=True)
class Result:
    """One line of the report."""

    check: str
    passed: bool
    detail: str


async def guarded(name: str, check: Callable[[], Awaitable[tuple[bool, str]]]) -> Result:
    """One check that raises must not cost the report of the others."""
    try:
        return Result(name, *await check())
    except (CyxError, RuntimeError) as error:
        return Result(name, False, str(error).partition("\n")[0])


async def repeatable(runner: ProcessRunner, model: str, precision: Precision) -> tuple[bool, str]:
    """The trial and the whole order in one sandboxed worker, then the order alone in another, as after a crash."""
    from cyxnode.node.hardware.models import fixed_order

    asked, blobs = fixed_order(model, precision)
    order = Order(encode_order(asked), blobs)
    async with runner.work(order) as session:
        if objection := (await session.attempt()).objection:
            return False, f"the trial declines it: {objection}"
        first = await session.repeat(asked.units)
    async with runner.work(order) as session:
        second = await session.repeat(asked.units)
    same = first.root == second.root and first.units == asked.units
    return same, f"{first.units} steps, Merkle roots {first.root.hex()[:12]} and {second.root.hex()[:12]}"


async def two_ranks(runners: list[ProcessRunner]) -> tuple[bool, str]:
    """Two sandboxed ranks must compute the bits of one device."""
    from cyxnode.node.hardware.models import fixed_order

    asked, blobs = fixed_order("cnn", "float32")
    asked = msgspec.structs.replace(asked, gpus=2, accumulation=2, steps=asked.steps // 2)
    order, roots = Order(encode_order(asked), blobs), []
    for others in (runners[1:2], []):
        async with runners[0].work(order, others) as session:
            done = await session.repeat(asked.units)
        roots.append(done.root.hex()[:12] if done.units == asked.units else done.ended)
    return roots[0] == roots[1] and not done.ended, f"Merkle roots {roots[0]} on two devices and {roots[1]} on one"


async def several_gpus(wanted: DeviceChoice, *, with_benchmark: bool) -> list[Result]:
    """The checks of `gpus=2`; none on a machine without two equal devices."""
    on_cpu = wanted == "cpu"
    if (len(os.sched_getaffinity(0)) if on_cpu else len(gpus_to_try())) < 2:
        return []
    async with open_local_slots(SlotPlan(wanted, 2 if on_cpu else None, threads=1)) as (_, runners):
        equal = [one for one in runners if one.slot.fingerprint == runners[0].slot.fingerprint and one.slot.runs_ranks]
        if len(equal) < 2:
            return []
        found = [await guarded(f"two ranks over {'gloo' if on_cpu else 'NCCL'}", partial(two_ranks, equal))]
    if with_benchmark:
        found.append(await guarded("two ranks against plain DDP", partial(benchmark, wanted, "ranks.py")))
    return found


async def judged(device: torch.device, model: str, precision: Precision) -> tuple[bool, str]:
    """Device and CPU judge one another."""
    from cyxnode.node.hardware.comparison import compare_with_cpu

    found = list(compare_with_cpu(device, precision, [model]))
    details = (f"trained on {one.worker}: {one.excess:.2g} {one.problem}".strip() for one in found)
    return not any(one.problem for one in found), f"largest distance in units of its limit: {'; '.join(details)}"


async def graphs(device: torch.device, precision: Precision) -> tuple[bool, str]:
    """CUDA graphs against eager launches."""
    from cyxnode.node.hardware.graphs import compare_graphs

    return compare_graphs(device, precision)


async def throughput(device: torch.device, precision: Precision) -> tuple[bool, str]:
    """What a node would bid by."""
    from cyxnode.node.hardware.throughput import measure

    return True, f"{measure(device, precision)} MFLOP/s, as orders count work"


async def benchmark(wanted: DeviceChoice, script: str = "training.py") -> tuple[bool, str]:
    """The executor against a plain PyTorch loop."""
    command = [sys.executable, str(ROOT / "benchmarks" / script), "--device", wanted, "--json"]
    done = await trio.run_process(command, capture_stdout=True, capture_stderr=True, check=False)
    if not done.stdout.strip():
        return False, done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
    return done.returncode == 0, f"`{json.dumps(json.loads(done.stdout))}`"


async def why_no_worker(wanted: DeviceChoice, error: LocalError) -> str:
    """Whether the GPU itself or the sandbox keeps a worker from starting."""
    from cyxnode.executor.device.startup import open_gpu

    try:
        open_gpu()
    except LocalError as outside:
        return f"also without any sandbox: {outside}"
    try:
        async with open_runner(device=wanted, sandbox="none", warm=0):
            return f"bubblewrap is the cause, and `cyxnode run --sandbox none` works: {error}"
    except LocalError:
        return f"the GPU works outside the sandbox, so Landlock, seccomp or a resource limit is the cause: {error}"


async def results(wanted: DeviceChoice, runner: ProcessRunner, *, with_benchmark: bool) -> AsyncIterator[Result]:
    """All checks, one after another."""
    from cyxnode.node.hardware.models import MODELS

    about, device = runner.description, choose_device(wanted)
    walls = f"{about['sandbox']}, seccomp {about['seccomp']}, Landlock version {landlock.version()}"
    yield Result("sandbox", about["sandbox"] != "none" and about["seccomp"] == "yes", f"a worker starts with {walls}")
    if runner.slot.kind == "cuda":
        fallback = about.get("kernel_fallback", "")
        yield Result("kernels", not fallback, fallback or "BLAKE3 and Philox match the host's libraries")
    for precision in (one for one in PRECISIONS if one in runner.slot.precisions):
        for model in MODELS:
            yield await guarded(f"repeatability, {model}, {precision}", partial(repeatable, runner, model, precision))
            yield await guarded(
                f"judging against the CPU, {model}, {precision}", partial(judged, device, model, precision)
            )
        if device.type == "cuda":
            yield await guarded(f"CUDA graphs, {precision}", partial(graphs, device, precision))
        yield await guarded(f"throughput, {precision}", partial(throughput, device, precision))
    if with_benchmark:
        yield await guarded("speed against plain PyTorch", partial(benchmark, wanted))


async def check(wanted: DeviceChoice, out: Path, *, with_benchmark: bool) -> bool:
    """Print each result as it comes, write the report, and return whether all passed."""
    found, machine = list[Result](), {"cyxnode": __version__, "system": platform.platform()}

    def note(result: Result) -> None:
        found.append(result)
        print(f"{'ok    ' if result.passed else 'FAILED'} {result.check}: {result.detail}", flush=True)

    try:
        async with open_runner(device=wanted, warm=0) as runner:
            machine |= runner.description | {"free_vram_mb": str(runner.slot.vram_mb)}
            async for result in results(wanted, runner, with_benchmark=with_benchmark):
                note(result)
        for result in await several_gpus(wanted, with_benchmark=with_benchmark):
            note(result)
    except LocalError as error:
        note(Result("start of a worker", False, await why_no_worker(wanted, error)))
    await trio.Path(out.parent).mkdir(parents=True, exist_ok=True)
    await trio.Path(out).write_text(report(machine, found))
    print(f"{sum(one.passed for one in found)} of {len(found)} checks passed; the report is {out}")
    return all(one.passed for one in found)


def report(machine: dict[str, str], found: list[Result]) -> str:
    """In Markdown."""
    rows = (f"| {one.check} | {'ok' if one.passed else 'FAILED'} | {one.detail.replace('|', '/')} |" for one in found)
    facts = (f"- {name}: {value}" for name, value in machine.items())
    return "\n".join(["# GPU report", "", *facts, "", "| check | result | detail |", "|---|---|---|", *rows, ""])


def main(arguments: list[str]) -> int:
    """The exit code."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--device", choices=("cuda", "cpu"), default="cuda")
    parser.add_argument("--out", type=Path, default=ROOT / "build" / "gpu-report.md")
    parser.add_argument("--no-benchmark", action="store_true", help="leave out the speed benchmark")
    options = parser.parse_args(arguments)
    try:
        if options.device == "cuda" and not find_gpu():
            print("This machine has no GPU, so nothing was checked. docs/gpu.md says what needs one.")
            return 0
    except LocalError as error:
        print(f"The GPU cannot be used: {error.message} (fix: {error.fix})")
        return 1
    configure_environment()
    pin_torch()
    return int(not trio.run(partial(check, options.device, options.out, with_benchmark=not options.no_benchmark)))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

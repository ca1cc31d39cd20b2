"""Runs the checks that need a real GPU, for `cyxnode doctor --gpu` and `make gpu`."""

from __future__ import annotations

import os
import platform
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from importlib.util import find_spec

import torch

from ... import __version__
from ...common.extensions import parts
from ...common.hints import bubblewrap_fix, extra_command
from ...executor.device.determinism import DeviceChoice, choose_device
from ...executor.local_slots import SlotPlan, open_local_slots
from ...executor.sandbox import landlock
from ...executor.sandbox.launch import gpus_to_try
from ...executor.sandbox.runner import ProcessRunner
from ...protocol.errors import CyxError
from ...protocol.ports.compute import Order
from ...protocol.precision import PRECISIONS
from ...protocol.problems import Problem
from ...protocol.units import Precision
from . import checks, models
from .allocation import check_failed_allocation
from .comparison import Comparison
from .cudnn import check_cudnn
from .extension import GpuChecks
from .sandbox_diagnosis import advice_for, blocking_layers, open_runner_without, options_without, plan_without


@dataclass(frozen=True, slots=True)
class GpuResult:
    """One line of the report."""

    check: str
    passed: bool | None  # None if the check could not run
    detail: str
    node_options: tuple[str, ...] = ()  # the arguments of `cyxnode up` that avoid the failure
    fix: str = ""
    comparisons: tuple[Comparison, ...] = ()  # of a check that has judged steps


class GpuExamination:
    """Runs the GPU checks, and passes each result to `on_result` as soon as it is known.

    A check that cannot run is reported as skipped. With the device `cpu`, the CPU stands in for a GPU.
    """

    def __init__(self, device: DeviceChoice, on_result: Callable[[GpuResult], None]) -> None:
        self.device = device
        self.results: list[GpuResult] = []
        self.machine = {"cyxnode": __version__, "system": platform.platform()}
        self.has_worker = False
        self.has_two_devices = False
        self._on_result = on_result
        self._may_diagnose = device == "cuda"

    async def run(self) -> None:
        """Run all checks. If some sandbox layers keep workers from starting, continue without those layers."""
        layers: list[str] = []
        while True:
            try:
                async with open_runner_without(layers, self.device) as runner:
                    self.has_worker = True
                    await self._check_device(runner)
                torch.cuda.empty_cache()  # llama.cpp needs the memory that earlier checks have used
                plan = replace(plan_without(layers), device=self.device)
                for part in parts(GpuChecks):
                    for name, outcome in part.on_free_gpu(plan):
                        await self.check(name, outcome)
                await self._check_two_devices(layers)
                return
            except CyxError as error:
                self._add("start of a worker", False, _problem_of(error))
            layers = [] if self.has_worker else await self._diagnose(checks.encoded_order("cnn", "float32"))
            if not layers:
                self.skip("remaining checks", "they need a working worker")
                return

    def skip(self, name: str, reason: str, fix: str = "") -> None:
        """Record that a check could not run."""
        self._add(name, None, (Problem.with_fix(reason, fix) if fix else Problem(reason)).after("not run"))

    async def check(
        self, name: str, outcome: Awaitable[checks.Outcome | checks.Margins], order: Order | None = None
    ) -> None:
        """Await a check and record its result, or a failure if it raises.

        If the check runs an order in a sandboxed worker, pass it as `order`, so that a failure can be traced to a
        sandbox layer.
        """
        try:
            self._add(name, *await outcome)
        except (CyxError, RuntimeError) as error:
            self._add(name, False, _problem_of(error))
            if order is not None and isinstance(error, CyxError):
                await self._diagnose(order)

    def _add(
        self,
        name: str,
        passed: bool | None,
        detail: str | Problem,
        comparisons: tuple[Comparison, ...] = (),
        *,
        node_options: tuple[str, ...] = (),
    ) -> None:
        problem = Problem(detail) if isinstance(detail, str) else detail
        self.results.append(GpuResult(name, passed, problem.text, node_options, problem.fix, comparisons))
        self._on_result(self.results[-1])

    async def _diagnose(self, order: Order) -> list[str]:
        """Return the sandbox layers that make `order` fail. Only the first failure is diagnosed."""
        if not self._may_diagnose:
            return []
        self._may_diagnose = False
        layers = await blocking_layers(order)
        node_options = tuple(options_without(layers or []))
        self._add("layers of the sandbox", not layers, advice_for(layers), node_options=node_options)
        return layers or []

    async def _check_device(self, runner: ProcessRunner) -> None:
        description = runner.description
        device = choose_device(self.device)
        self.machine |= description | {"free_vram_mb": str(runner.slot.vram_mb)}
        disabled = description.get("sandbox_disabled", "")
        is_confined = description["sandbox"] != "none" and description["seccomp"] == "yes" and not disabled
        layers = f"{description['sandbox']}, seccomp {description['seccomp']}, Landlock version {landlock.version()}"
        self._add("sandbox", is_confined, f"a worker starts with {layers}" + (disabled and f"; disabled: {disabled}"))
        if device.type == "cuda":
            fallback = description.get("kernel_fallback", "")
            self._add(
                "kernels", not fallback, fallback or "BLAKE3, Philox and dequantization match the host's libraries"
            )
            await self.check("cuDNN", check_cudnn(device))
            await self.check("a failed allocation", check_failed_allocation(device))
        else:
            self.skip("kernels, cuDNN and CUDA graphs", "they need a GPU")
        for part in parts(GpuChecks):
            for name, outcome in part.on_slot(runner.slot):
                await self.check(name, outcome)
        for precision in PRECISIONS:
            if precision in runner.slot.precisions:
                await self._check_precision(runner, device, precision)
            else:
                self.skip(f"checks in {precision}", f"this device takes no {precision} jobs")
        await self._check_example(runner, device, "bf16" if "bf16" in runner.slot.precisions else "float32")

    async def _check_precision(self, runner: ProcessRunner, device: torch.device, precision: Precision) -> None:
        for model in models.MODELS:
            order = checks.encoded_order(model, precision)
            job = f"{model}, {precision}"
            await self.check(f"repeatability, {job}", checks.repeatability(runner, order), order)
            await self.check(f"judging against the CPU, {job}", checks.mutual_judging(device, model, precision))
        for model in models.HARD_MODELS:
            judging = checks.mutual_judging(device, model, precision)
            await self.check(f"judging against the CPU, {model}, {precision}", judging)
        if precision == "float32":  # All precisions hash a state in the same way.
            await self.check("revealing a large state", checks.large_state(runner))
        if device.type == "cuda":
            await self.check(f"CUDA graphs, {precision}", checks.cuda_graphs(device, precision))
        await self.check(f"throughput, {precision}", checks.throughput(device, precision))

    async def _check_example(self, runner: ProcessRunner, device: torch.device, precision: Precision) -> None:
        name = f"fine-tuning beside PEFT, NF4, {precision}"
        judging_name = f"fine-tuning judged by the CPU, NF4, {precision}"
        if not (find_spec("transformers") and find_spec("peft")):
            for check in (name, judging_name):
                self.skip(check, "it needs transformers and peft", extra_command("finetune"))
            return
        from .beside_peft import example_job

        try:
            job = example_job(precision)
        except CyxError as error:
            for check in (name, judging_name):
                self._add(check, None, _problem_of(error).after("not run"))
            return
        torch.cuda.empty_cache()  # the worker needs the memory that earlier checks have used
        await self.check(name, checks.example_beside_peft(runner, job, device), job.order)
        await self.check(judging_name, checks.example_judging(job, device))

    async def _check_two_devices(self, layers: list[str]) -> None:
        on_cpu = self.device == "cpu"
        name = f"two ranks over {'gloo' if on_cpu else 'NCCL'}"
        if len(os.sched_getaffinity(0) if on_cpu else gpus_to_try()) < 2:
            self.skip(name, f"it needs two {'cores' if on_cpu else 'GPUs'}")
            return
        if not on_cpu:
            fix = "put another one first in CUDA_VISIBLE_DEVICES, and run this again"
            self.skip("checks of the other GPUs", "only the first GPU is compared with the CPU", fix)
        plan = SlotPlan("cpu", 2, threads=1) if on_cpu else plan_without(layers)
        async with open_local_slots(plan) as (_, runners):
            fingerprint = runners[0].slot.fingerprint
            alike = [runner for runner in runners if runner.slot.fingerprint == fingerprint]
            ranks = [runner for runner in alike if runner.slot.runs_ranks]
            self.has_two_devices = len(ranks) >= 2
            if self.has_two_devices:
                await self.check(name, checks.two_ranks(ranks))
            elif len(alike) < 2:
                self.skip(name, "it needs two working devices of the same model")
            else:
                self.skip(name, "ranks need bubblewrap", "" if "bubblewrap" in layers else bubblewrap_fix())


def _problem_of(error: Exception) -> Problem:
    return Problem(str(error).partition("\n")[0], getattr(error, "fix", ""))

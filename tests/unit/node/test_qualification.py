"""A node measures its hardware in a process of its own: a CPU while it is idle, a GPU before it takes work."""

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from types import SimpleNamespace

import pytest
import trio

from cyxnode.executor.compute import NodeCompute
from cyxnode.executor.device.determinism import DEFAULT_CPU_SETTINGS
from cyxnode.executor.device.memory import GpuMemory
from cyxnode.executor.local_slots import SlotPlan, open_local_slots
from cyxnode.executor.sandbox.budget import HostBudget
from cyxnode.executor.sandbox.capacity import SlotCapacity
from cyxnode.executor.sandbox.wire import Ready
from cyxnode.node import qualification as hardware
from cyxnode.protocol.errors import DeviceFailed, LocalError
from cyxnode.protocol.ports.compute import TrialResult
from cyxnode.protocol.slots import DeviceSlot
from support.harness.patience import HANG_S

CPU = DeviceSlot("cpu", ("cpu",), 1_000, 1_000, precisions=("float32", "bf16"))


@dataclass
class FakeLeaser:
    """The part of a slot leaser that hardware measurement uses."""

    busy: bool = False
    throughputs: dict = field(default_factory=dict)

    def throughput_of(self, slot):
        return self

    def measured(self, mflop_per_s, precision):
        self.throughputs[precision] = mflop_per_s


@pytest.mark.long
async def test_an_idle_machine_is_measured_in_each_precision(monkeypatch):
    monkeypatch.setattr(hardware, "MEASURED_AFTER_S", 0.0)
    monkeypatch.setattr(hardware.os, "getloadavg", lambda: (0.0, 0.0, 0.0))
    leaser = FakeLeaser()
    with trio.fail_after(HANG_S):
        await hardware.measure_cpu(leaser, CPU, DEFAULT_CPU_SETTINGS)
    assert leaser.throughputs.keys() == {"float32", "bf16"} and min(leaser.throughputs.values()) > 1


@pytest.mark.long
async def test_a_starting_node_measures_its_cpu_in_a_worker_of_the_slot(monkeypatch):
    monkeypatch.setattr(hardware, "_run", lambda *_: pytest.fail("another process has to import PyTorch"))
    async with open_local_slots(SlotPlan("cpu", threads=1)) as (slots, _):
        compute = NodeCompute(slots, None)
        (slot,) = compute.slots
        assert await hardware.measure_throughput(compute, slot, DEFAULT_CPU_SETTINGS) > 1
        with pytest.raises(DeviceFailed, match="the slot is gone"):
            await hardware.measure_throughput(compute, replace(slot, name="cpu9"), DEFAULT_CPU_SETTINGS)


async def test_the_fastest_trial_gives_the_throughput():
    durations_ms = [40, 20, 30]

    async def attempt():
        return TrialResult(durations_ms.pop(), state_bytes=0, work_mflop=2_000, objection="")

    compute = SimpleNamespace(work=lambda order: nullcontext(SimpleNamespace(attempt=attempt)))
    assert await hardware.measure_throughput(compute, CPU, DEFAULT_CPU_SETTINGS) == 100_000


@pytest.mark.parametrize(("busy", "load"), [(True, 0.0), (False, 10_000.0)], ids=["by a job", "by other programs"])
async def test_a_busy_machine_is_not_measured(busy, load, autojump_clock, monkeypatch):
    monkeypatch.setattr(hardware.os, "getloadavg", lambda: (load, load, load))
    monkeypatch.setattr(hardware, "measure_slot", lambda *_: pytest.fail("it was measured"))
    with trio.move_on_after(3_600):
        await hardware.measure_cpu(FakeLeaser(busy=busy), CPU, DEFAULT_CPU_SETTINGS)


class Gpu:
    """Stands for the measuring process of a GPU node, whose comparison finds `problems`."""

    def __init__(self, monkeypatch, folder, **problems):
        self.compared = []
        self.messages = []
        self._folder = folder
        self._problems = problems
        monkeypatch.setattr(hardware, "_run", self._run)

    async def _run(self, task, kind, slot, arithmetic, precisions):
        if task == "throughput":
            return dict.fromkeys(precisions, 900_000)
        self.compared += dict.fromkeys(test.split(":")[0] for test in precisions if task == "compare")
        problems = {test: "".join(self._problems.get(part, "") for part in test.split(":")) for test in precisions}
        if "crash" in problems.values():
            raise DeviceFailed("the process was killed by SIGSEGV")
        return {
            test: "" if (problem, task) == ("fused", "compare-plain") else problem for test, problem in problems.items()
        }

    async def start_node(self, driver="580"):
        ready = Ready({"driver": driver}, "cuda:0", "yes", "yes", forks=False, gpu=GpuMemory(10**10, 10**10, ""))
        capacity = self.capacity = SlotCapacity(ready, HostBudget(10**9))
        await hardware.qualify_gpu(capacity, DEFAULT_CPU_SETTINGS, self._folder, self.messages.append)
        return capacity.slot()


async def test_a_gpu_is_compared_with_the_cpu_once_for_each_driver_and_version(monkeypatch, tmp_path):
    gpu = Gpu(monkeypatch, tmp_path)
    assert (await gpu.start_node()).mflop_per_s == {"float32": 900_000, "bf16": 900_000}
    await gpu.start_node()
    assert gpu.compared == ["float32", "bf16"]
    await gpu.start_node(driver="590")
    monkeypatch.setattr(hardware, "__version__", "99")
    await gpu.start_node()
    assert gpu.compared == 3 * ["float32", "bf16"]


async def test_a_gpu_that_jurors_would_reject_takes_no_such_jobs(monkeypatch, tmp_path):
    gpu = Gpu(monkeypatch, tmp_path / "bf16", bf16="the gradient differs")
    for _ in range(2):
        assert (await gpu.start_node()).precisions == ("float32",)
        assert "no bf16 jobs" in gpu.messages.pop()
    with pytest.raises(LocalError, match=r"jurors would reject.*--device cpu"):
        await Gpu(monkeypatch, tmp_path / "float32", float32="the gradient differs").start_node()


@pytest.mark.parametrize("problem", ["the gradient differs", "crash"])
async def test_a_failed_test_disables_only_what_it_has_tested(monkeypatch, tmp_path, problem):
    gpu = Gpu(monkeypatch, tmp_path, cnn=problem, transformer="fused")
    for _ in range(2):
        assert (await gpu.start_node()).precisions == ("float32", "bf16")
        defects = [(defect.operator, defect.passes_in_plain_mode) for defect in gpu.capacity.defects]
        assert defects == 2 * [("batch_norm", False), ("scaled_dot_product_attention", True)]
    assert "no float32 jobs with batch_norm are taken" in gpu.messages[1] and "run in the plain mode" in gpu.messages[2]

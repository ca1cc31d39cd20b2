"""Measures other programs' use of the machine, as the kernel and the GPU driver report it."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Collection
from types import SimpleNamespace
from typing import Any

import psutil
import pytest

from cyxnode.executor.device import gpus, usage


def test_usage_by_others_excludes_our_own_processes(monkeypatch: pytest.MonkeyPatch) -> None:
    """The machine's total CPU time is faked. Our own processes are this one and a real child."""
    whole_s = [1_000.0]
    queries = list[tuple[Collection[int], int]]()
    monkeypatch.setattr(usage, "_spent_s", lambda: whole_s[0])
    monkeypatch.setattr(psutil.Process, "nice", lambda _: 0)  # The tests may run with a lower priority.

    def card(ours: Collection[int], since_us: int) -> float:
        queries.append((ours, since_us))
        return 0.25

    others = usage.ForeignUsage(card)
    began_s = time.monotonic()
    with subprocess.Popen([sys.executable, "-c", "while 1: pass"]) as child:
        while sum(psutil.Process(child.pid).cpu_times()[:2]) < 0.5:
            time.sleep(0.01)
        whole_s[0] += 0.4
        assert others.look() == (0.0, 0.25), "no more was spent than by our own child"
        whole_s[0] += 1_000
        cores, _ = others.look()
        child.kill()
    assert cores > 900 / (time.monotonic() - began_s)
    (ours, since_us), (_, later_us) = queries
    assert {child.pid, psutil.Process().pid} <= set(ours) and since_us < later_us


_COMPILING_SCRIPT = """
import subprocess, sys
compiler = "import os, time\\nwhile time.process_time() < 0.2: pass\\nprint(os.getpid(), flush=True)"
for _ in sys.stdin:
    subprocess.run([sys.executable, "-S", "-c", compiler])
    print("waited", flush=True)
"""


@pytest.mark.slow
def test_children_that_start_and_exit_between_two_samples_are_ours(monkeypatch: pytest.MonkeyPatch) -> None:
    """A real script runs real children. Only the machine's total CPU time and the GPU's samples are faked."""
    whole_s = [1_000.0]
    gpu_pids = list[int]()
    monkeypatch.setattr(usage, "_spent_s", lambda: whole_s[0])
    monkeypatch.setattr(psutil.Process, "nice", lambda _: 0)
    command = [sys.executable, "-S", "-c", _COMPILING_SCRIPT]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1) as script:
        others = usage.ForeignUsage(lambda ours, _: float(any(pid not in ours for pid in gpu_pids)))

        def compile_once() -> None:
            script.stdin.write("\n")
            gpu_pids[:] = [int(script.stdout.readline())]
            assert script.stdout.readline() == "waited\n"
            whole_s[0] += 0.17  # The kernel rounds each time down to its ticks.

        compile_once()
        assert others.look() == (0.0, 0.0)
        compile_once()
        gpu_pids.append(psutil.Process().ppid())
        whole_s[0] += 1_000
        cores, gpu = others.look()
        assert cores > 1 and gpu == 1.0, "the owner's own programs still count"


class Nvml:
    """A fake NVML driver. Only its first GPU supports all queries."""

    NVML_TEMPERATURE_GPU = 0

    NVML_ERROR_NOT_FOUND = 6

    class NVMLError(Exception):
        value = 3  # not supported

    def __init__(self, cards: int) -> None:
        self.cards = cards
        self.opened = 0
        self.nvmlDeviceGetCount = lambda: cards
        self.nvmlDeviceGetHandleByIndex = lambda index: index
        self.nvmlSystemGetDriverVersion = lambda: b"550.1"
        self.nvmlDeviceGetUUID = lambda card: f"GPU-{card}"
        self.nvmlDeviceGetName = lambda card: f"card {card}"
        self.nvmlDeviceGetMemoryInfo = lambda card: SimpleNamespace(total=100, used=40)
        self.nvmlDeviceGetUtilizationRates = lambda card: SimpleNamespace(gpu=75)
        self.nvmlDeviceGetPowerUsage = lambda card: self._first(card, 90_000)
        self.nvmlDeviceGetTemperature = lambda card, kind: self._first(card, 60)

    def nvmlInit(self) -> None:
        if not self.cards:
            raise self.NVMLError("no driver")
        self.opened += 1

    def nvmlShutdown(self) -> None:
        self.opened -= 1

    def nvmlDeviceGetProcessUtilization(self, card: int, since_us: int) -> Any:
        assert since_us == 5
        return self._first(card, [SimpleNamespace(pid=1, smUtil=90), SimpleNamespace(pid=2, smUtil=30)])

    def _first(self, card: int, value: Any) -> Any:
        if card:
            raise self.NVMLError("not supported")
        return value


def test_unsupported_gpu_sensors_read_as_none(monkeypatch: pytest.MonkeyPatch) -> None:
    driver = Nvml(2)
    monkeypatch.setitem(sys.modules, "pynvml", driver)
    first, second = gpus.read_gpus()
    assert first == gpus.GpuReading("card 0", 100, 40, 0.75, 60, 90.0)
    assert (second.celsius, second.watts, second.memory_bytes) == (None, None, 100)
    assert gpus.driver_version() == "550.1"
    assert not driver.opened


def test_without_a_driver_there_are_no_gpus(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pynvml", Nvml(0))
    assert (gpus.read_gpus(), gpus.driver_version(), gpus.used_by_others((), 5)) == ((), "unknown", 0.0)


def test_an_unsupported_query_never_counts_as_idle(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pynvml", Nvml(2))
    assert gpus.used_by_others({1, 2}, 5, ["GPU-0"]) == 0.75, "the whole load of the GPU that is not ours"
    assert gpus.used_by_others({1, 2}, 5, ["GPU-1"]) is None
    monkeypatch.setattr(Nvml.NVMLError, "value", Nvml.NVML_ERROR_NOT_FOUND)
    assert [gpus.used_by_others(pids, 5, ["GPU-1"]) for pids in ({1}, {1, 2})] == [0.3, 0.0]
    monkeypatch.setitem(sys.modules, "pynvml", Nvml(0))
    assert gpus.used_by_others((), 5, ["GPU-0"]) is None

"""Tests the hardware metrics of a node's machine."""

from __future__ import annotations

from types import SimpleNamespace

import psutil
import pytest

from cyxnode.executor.device.gpus import GpuReading
from cyxnode.node.machine import read_machine
from cyxnode.node.metric_table import METRICS

CARDS = (GpuReading("first", 16 << 30, 4 << 30, 0.5, 61.0, 120.0), GpuReading("shy", None, None, None, None, None))


def test_available_readings_are_exported_as_metrics(monkeypatch: pytest.MonkeyPatch) -> None:
    sensor = SimpleNamespace(label="Package", current=55.0)
    monkeypatch.setattr(psutil, "sensors_temperatures", lambda: {"coretemp": [sensor], "battery": [sensor]})
    monkeypatch.setattr(psutil, "cpu_freq", lambda percpu: [SimpleNamespace(current=2_000.0)])
    found = read_machine(lambda: CARDS)
    assert set(found) == {name for name, one in METRICS.items() if one.scope == "machine" and "slot" not in one.labels}
    assert all(len(labels) == len(METRICS[name].labels) for name, values in found.items() for labels in values)
    assert found["cyxnode_cpu_frequency_hertz"] == {("0",): 2e9} and found["cyxnode_cpu_temperature_celsius"] == {
        ("Package",): 55.0
    }
    assert found["cyxnode_gpu_utilization_ratio"] == {("0",): 0.5}, "a card that tells nothing has no sample"
    assert found["cyxnode_gpu_memory_bytes"] == {("0", "total"): 16 << 30, ("0", "used"): 4 << 30}
    assert found["cyxnode_memory_bytes"][("total",)] > found["cyxnode_memory_bytes"][("used",)] > 0


def test_unavailable_readings_are_omitted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(psutil, "sensors_temperatures", dict)
    monkeypatch.setattr(psutil, "cpu_freq", lambda percpu: None)
    monkeypatch.setattr(psutil, "net_io_counters", lambda: None)
    found = read_machine(tuple)
    assert set(found) == {"cyxnode_cpu_seconds_total", "cyxnode_memory_bytes", "cyxnode_swap_bytes"}

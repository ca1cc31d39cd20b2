"""Throughput and the comparison with the CPU, on the stand-in device."""

from __future__ import annotations

import pytest

import standin
from cyxnode.client.hardware import throughput
from cyxnode.client.hardware.comparison import compare_with_cpu, judge_steps
from cyxnode.client.hardware.models import fixed_order
from cyxnode.executor.steps.order import check_order, work_mflop
from cyxnode.executor.training import trial
from cyxnode.protocol.precision import PRECISIONS
from standin_process import on_standin
from training_orders import CPU

A100_FLOP_PER_S, LAUNCH_S = 312e12, 10e-6  # at its peak in bf16


@pytest.mark.parametrize("precision", PRECISIONS)
@on_standin
def test_a_gpu_is_timed_on_layers_that_launches_do_not_bound(device, monkeypatch, precision):
    real = throughput.reference_order(*throughput.GPU_SHAPE, precision)
    monkeypatch.setattr(throughput, "GPU_SHAPE", (32, 64))  # the same launches
    monkeypatch.setattr(trial, "clock_of", lambda _: lambda: standin.COUNTS["launches"] * LAUNCH_S)
    small = throughput.reference_order(32, 64, precision)
    launching_s = work_mflop(small) / throughput.measure(device, precision)
    assert 30 * LAUNCH_S < launching_s < 3 * real.program.training.operations / A100_FLOP_PER_S
    assert real.order.precision == precision


@pytest.mark.parametrize("precision", ["float32", pytest.param("bf16", marks=pytest.mark.long)])
@on_standin
def test_a_gpu_that_only_rounds_otherwise_and_the_cpu_accept_one_another(device, precision):
    standin.SETTINGS.rounding = 1e-7
    found = list(compare_with_cpu(device, precision))
    assert [one for one in found if one.problem] == []
    assert [one.worker for one in found] == 3 * ["standin", "cpu"]


@on_standin
def test_a_gpu_with_the_rounding_of_tf32_is_found_out_as_worker_and_as_juror(device):
    standin.SETTINGS.rounding = 5e-4
    checked = check_order(*fixed_order("transformer", "float32"))
    for worker, juror in ((device, CPU), (CPU, device)):
        excess, problem = judge_steps(checked, worker, juror)
        assert excess > 1 and "step 0" in problem

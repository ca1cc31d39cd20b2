"""Throughput and the comparison with the CPU, on the mock GPU."""

from __future__ import annotations

from contextlib import nullcontext

import pytest

import mock_cuda
from cyxnode.executor.steps.order import check_order, work_mflop
from cyxnode.executor.training import trial
from cyxnode.node.hardware import throughput
from cyxnode.node.hardware.comparison import compare_with_cpu, judge_steps
from cyxnode.node.hardware.models import MODELS, fixed_order
from cyxnode.protocol.precision import PRECISIONS
from training_orders import CPU

A100_FLOP_PER_S, LAUNCH_S = 312e12, 10e-6  # at its peak in bf16


@pytest.mark.parametrize("precision", PRECISIONS)
@pytest.mark.gpu
def test_a_gpu_is_timed_on_layers_that_launches_do_not_bound(device, monkeypatch, precision):
    real = throughput.reference_order(*throughput.GPU_SHAPE, precision)
    launches = []

    def clock():
        launches.append(mock_cuda.take_counts().launches)
        return sum(launches) * LAUNCH_S

    monkeypatch.setattr(trial, "clock_of", lambda _: clock)
    small = throughput.reference_order(*throughput.CPU_SHAPE, precision)  # the mock's, with the same launches
    launching_s = work_mflop(small) / throughput.measure(device, precision)
    assert 30 * LAUNCH_S < launching_s < 3 * real.program.training.operations / A100_FLOP_PER_S
    assert real.order.precision == precision


@pytest.mark.parametrize("precision", PRECISIONS)
@pytest.mark.parametrize("model", MODELS)
@pytest.mark.gpu
def test_a_gpu_that_only_rounds_otherwise_and_the_cpu_accept_one_another(device, model, precision):
    mock_cuda.configure(rounding=1e-7)
    with mock_cuda.without_cudnn() if model == "lstm" else nullcontext():
        found = list(compare_with_cpu(device, precision, [model]))
    assert [one for one in found if one.problem] == []
    assert [one.worker for one in found] == ["cuda", "cpu"]


@pytest.mark.gpu
def test_a_gpu_with_the_rounding_of_tf32_is_found_out_as_worker_and_as_juror(device):
    mock_cuda.configure(rounding=5e-4)
    checked = check_order(*fixed_order("transformer", "float32"))
    for worker, juror in ((device, CPU), (CPU, device)):
        excess, problem = judge_steps(checked, worker, juror)
        assert excess > 1 and "step 0" in problem

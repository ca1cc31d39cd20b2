"""Throughput and the comparison with the CPU, on the mock GPU."""

from __future__ import annotations

import subprocess
import sys
from contextlib import nullcontext

import pytest

import mock_cuda
from cyxnode.executor.program import calls
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.order import check_order, work_mflop
from cyxnode.executor.training import trial
from cyxnode.node.hardware import comparison, throughput
from cyxnode.node.hardware.comparison import compare_with_cpu
from cyxnode.node.hardware.models import HARD_MODELS, MODELS, USUAL_MODELS
from cyxnode.protocol.precision import PRECISIONS
from support.training.device_comparison import judge_steps
from support.training.fixed_orders import fixed_order
from support.training.training_orders import CPU

A100_FLOP_PER_S = 312e12  # at its peak in bf16
LAUNCH_S = 10e-6


@pytest.fixture(autouse=True)
def shared_orders(monkeypatch):
    monkeypatch.setattr(comparison, "fixed_order", fixed_order)


@pytest.mark.parametrize("precision", PRECISIONS)
@pytest.mark.gpu
def test_a_gpu_is_timed_on_layers_that_launches_do_not_bound(device, monkeypatch, precision):
    real = throughput.reference_order(*throughput.GPU_SHAPE, precision)
    launches = []

    def clock():
        launches.append(mock_cuda.take_counts().launches)
        return sum(launches) * LAUNCH_S

    monkeypatch.setattr(trial, "clock_of", lambda _: clock)
    monkeypatch.setattr(throughput, "ROUNDS", 1)  # By this clock, all rounds take equally long.
    small = throughput.reference_order(*throughput.CPU_SHAPE, precision)  # the mock's, with the same launches
    launching_s = work_mflop(small) / throughput.measure(device, precision)
    assert 30 * LAUNCH_S < launching_s < 3 * real.program.training.operations / A100_FLOP_PER_S
    assert real.order.precision == precision


@pytest.mark.parametrize("precision", PRECISIONS)
@pytest.mark.parametrize("model", [*MODELS, *HARD_MODELS])
@pytest.mark.gpu
def test_a_gpu_that_only_rounds_otherwise_and_the_cpu_accept_one_another(device, model, precision):
    mock_cuda.configure(rounding=1e-7)
    with mock_cuda.without_cudnn() if model == "lstm" else nullcontext():
        found = list(compare_with_cpu(device, precision, [model]))
    assert [one for one in found if one.problem] == []
    assert [one.worker for one in found] == ["cuda", "cpu"]


@pytest.mark.gpu
def test_a_gpu_with_the_rounding_of_tf32_is_accepted_and_its_share_shows_it(device):
    mock_cuda.configure(rounding=5e-4)
    for result in compare_with_cpu(device, "float32", ["transformer"]):
        assert not result.problem and 0.05 < result.gradient_share < 1


@pytest.mark.gpu
def test_a_gpu_with_the_rounding_of_int8_is_found_out_as_worker_and_as_juror(device):
    mock_cuda.configure(rounding=1e-2)
    checked = check_order(*fixed_order("transformer", "float32"))
    for worker, juror in ((device, CPU), (CPU, device)):
        excess, problem = judge_steps(checked, worker, juror)
        assert excess > 1 and "step 0" in problem


@pytest.mark.gpu
def test_the_comparison_at_start_takes_the_kernels_of_a_real_qlora(device):
    assert "packed QLoRA" in USUAL_MODELS
    checked = check_order(*fixed_order("packed QLoRA", "bf16"))
    operations = [node.operation for node in checked.program.training.graph.nodes]
    assert (operations.count("rms_norm.default"), operations.count("addmm.default")) == (3, 5)
    compute = Computation(checked, device)
    assert compute._model.loss_capacities(compute.batches.get(0)) == (80,)
    mock_cuda.take_counts()
    compute.attempt(compute.first, 0)
    counts = mock_cuda.take_counts()
    assert all(map(counts.launches_of, ("dequantize", "flash_fwd", "flash_bwd", "layer_norm")))


@pytest.mark.parametrize("precision", PRECISIONS)
@pytest.mark.gpu
def test_a_gpu_that_skips_labelled_tokens_is_found_out_as_worker_and_as_juror(device, monkeypatch, precision):
    compute_loss = calls._TAKING_STORED[calls.LINEAR_CROSS_ENTROPY]

    def without_two_labels(inputs, weights, target, **options):
        if target.is_cuda:
            target = target.clone()
            target[-3:] = -100
        return compute_loss(inputs, weights, target, **options)

    monkeypatch.setitem(calls._TAKING_STORED, calls.LINEAR_CROSS_ENTROPY, without_two_labels)
    comparisons = compare_with_cpu(device, precision, ["packed QLoRA"])
    assert [(result.excess > 1, "step 0" in result.problem) for result in comparisons] == [(True, True)] * 2


@pytest.mark.slow
def test_the_comparison_needs_neither_transformers_nor_peft():
    code = (
        "import sys; sys.modules.update(transformers=None, peft=None)\n"
        "from cyxnode.node.hardware import examination, models\n"
        "print(models.fixed_order('packed QLoRA', 'bf16')[0].steps)"
    )
    assert subprocess.check_output([sys.executable, "-P", "-c", code], text=True) == "4\n"

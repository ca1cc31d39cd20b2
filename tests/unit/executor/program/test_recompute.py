"""Recomputed activations: the same bits under every plan, in no more memory than the plan says."""

from __future__ import annotations

from functools import cache
from itertools import pairwise

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional

from cyxnode.executor.program.activations import Activations
from cyxnode.executor.program.calls import GraphRunner
from cyxnode.executor.program.check import read_program
from cyxnode.executor.program.draws import RandomStream
from cyxnode.executor.program.edges import SideRecorder, Sides
from cyxnode.executor.program.peak import ActivationBudget, recompute_plans
from cyxnode.prepare.capture.capture import capture
from cyxnode.protocol.errors import DeviceFailed
from support.training.tensor_meter import TensorMeter
from support.training.training_orders import CPU


def transformer():
    layers = [nn.TransformerEncoderLayer(16, 2, 64, 0.1, "gelu", batch_first=True) for _ in range(6)]
    return nn.Sequential(*layers), torch.randn(16, 16, 16)


def convolutions():
    def block():
        return nn.Sequential(nn.Conv2d(4, 4, 3, padding=1), nn.BatchNorm2d(4), nn.ReLU(inplace=True), nn.Dropout2d(0.1))

    return nn.Sequential(*(block() for _ in range(12)), nn.MaxPool2d(3, 1, 1)), torch.randn(8, 4, 16, 16)


class Stateful(nn.Module):
    """Each layer reads a buffer that the one before has changed, and writes to activations through aliases."""

    def __init__(self):
        super().__init__()
        self.layers = nn.ModuleList(nn.Linear(8, 8) for _ in range(9))
        self.register_buffer("level", torch.ones(8))

    def forward(self, x):
        for layer in self.layers:
            y = layer(x) * self.level.clone()
            view = y[:, :4]
            functional.dropout(y, 0.0).mul_(0.5)
            self.level.mul_(0.9).add_(y.detach().mean(0))
            x = torch.cat([view, y[:, 4:]], 1).tanh()
        return x


def stateful():
    return Stateful(), torch.randn(512, 8)


def frozen_bf16():
    frozen = [nn.Sequential(nn.Linear(32, 32), nn.GELU()).requires_grad_(False).bfloat16() for _ in range(12)]
    return nn.Sequential(nn.Linear(32, 32), *frozen), torch.randn(256, 32)


MODELS = [transformer, convolutions, stateful, frozen_bf16]


@cache
def captured(build):
    torch.manual_seed(0)
    module, x = build()
    found = capture(module, functional.mse_loss, (x, x.clone()), precision="bf16" if build is frozen_bf16 else None)
    program = read_program(found.document)
    return program.document, program.training.graph, found.tensors, {"x": x, "y": x.clone()}


def step(build, recomputed, edges=None, device=CPU):
    """The loss, the gradients and the buffers, and the peak of the pass."""
    document, graph, state, batch = captured(build)
    tensors = {name: one.detach().to(device, copy=True) for name, one in state.items()}
    leaves = [tensors[name].requires_grad_() for name in document.names("trained")]
    calls = GraphRunner(document, graph, device)
    batch = {name: one.to(device) for name, one in batch.items()}
    with TensorMeter() as meter:
        loss = calls.run(tensors, batch, RandomStream("step", 1, 2), edges, recomputed)["loss"]
        gradients = torch.autograd.grad(loss, leaves)
    found = [loss, *gradients, *(tensors[name] for name in document.names("written"))]
    return [one.detach().cpu().numpy().tobytes() for one in found], meter.peak - sum(one.nbytes for one in leaves)


def at_every_cut(build, group_size):
    memory = Activations(*captured(build)[:2], training=True)
    segments = [range(*ends) for ends in pairwise([0, *np.flatnonzero(memory.can_cut[1:]) + 1])]
    return tuple(tuple(segments[at : at + group_size]) for at in range(0, len(segments), group_size))


@pytest.mark.parametrize("build", MODELS)
@pytest.mark.parametrize("group_size", [1, 5])
@pytest.mark.long
def test_a_cut_at_every_allowed_place_changes_no_bit(build, group_size):
    groups = at_every_cut(build, group_size)
    assert len(groups) > 3
    assert step(build, groups)[0] == step(build, ())[0]


@pytest.mark.gpu
@pytest.mark.parametrize("build", [transformer, stateful])
def test_recomputation_changes_no_bit_with_gpu_generated_masks(build, device):
    assert step(build, at_every_cut(build, 5), device=device)[0] == step(build, (), device=device)[0]


@pytest.mark.parametrize("build", MODELS)
@pytest.mark.long
def test_each_plans_estimate_bounds_its_peak_memory(build):
    plans = list(recompute_plans(Activations(*captured(build)[:2], training=True)))
    lowest = min(plans, key=lambda plan: plan.peak_bytes)
    peaks = [step(build, plan.groups)[1] for plan in (plans[0], plans[4], lowest)]
    for plan, peak in zip((plans[0], plans[4], lowest), peaks, strict=True):
        assert peak <= plan.peak_bytes <= 2 * peak
    assert peaks[2] < peaks[1] < peaks[0]


@pytest.mark.slow
def test_a_budget_gets_the_least_recomputation_that_fits():
    document, graph, *_ = captured(transformer)
    ample, none = (ActivationBudget(document, (), limit).plan(graph) for limit in (1e12, 0))
    between = ActivationBudget(document, (), 0.7 * ample.peak_bytes).plan(graph)
    assert ample.groups == () and none.peak_bytes < between.peak_bytes <= 0.7 * ample.peak_bytes
    assert 0 < between.groups[-1][-1].stop < 0.7 * len(graph.nodes)


@pytest.mark.slow
def test_activation_masks_are_noted_once_and_taken_alike():
    groups = at_every_cut(convolutions, 5)
    noted = [SideRecorder(), SideRecorder()]
    step(convolutions, (), noted[0])
    step(convolutions, groups, noted[1])
    assert noted[0].encoded() == noted[1].encoded()
    flipped = Sides(noted[0].encoded())
    flipped._records = [
        (places, (2 - np.frombuffer(sides, "<u4")).tobytes()) for places, sides in flipped._records[:-1]
    ]
    masked_result = step(convolutions, (), flipped.applying_hook())[0]
    assert step(convolutions, groups, flipped.applying_hook())[0] == masked_result != step(convolutions, ())[0]


def test_a_write_that_the_plan_overlooks_is_no_fault_of_the_order():
    graph = captured(stateful)[1]
    write = next(place for place, node in enumerate(graph.nodes) if node.operation.startswith("mul_"))
    with pytest.raises(DeviceFailed, match="overwrites one through an alias"):
        step(stateful, ((range(write),), (range(write, len(graph.nodes)),)))

"""What a pass holds at a time: results go after their last use, whoever looks at them through a view."""

from __future__ import annotations

import pytest
import torch
from torch import nn
from torch.nn import functional

from cyxnode.executor.capture.capture import capture
from cyxnode.executor.program.check import read_model, read_program
from cyxnode.executor.program.peak import peak_bytes, training_peak_bytes
from small_programs import graph, line_document, node, packed, value

WIDE, NARROW = ["float32", [4, 100]], ["float32", [4]]


def test_results_go_after_their_last_use() -> None:
    nodes = [
        node("relu.default", value(1), result=WIDE),  # 2
        node("relu.default", value(2), result=WIDE),  # 3: both are there
        node("view.default", value(3), [400], result=["float32", [400]]),  # 4 is 3
        node("relu.default", value(1), result=WIDE),  # 5: 3 is still needed by who looks through 4
        node("relu.default", value(5), result=WIDE),  # 6: with 3 and 5 the most
        node("sum.default", value(4), result=["float32", []]),  # 7
        node("sum.dim_IntList", value(6), [1], result=NARROW),  # 8
    ]
    one = graph(nodes, 7, x=WIDE) | {"outputs": {"loss": 7, "outputs": 8}}
    document, used = read_model(packed(line_document(training=None, evaluation=one)))
    assert peak_bytes(document, used.graph) == 3 * 1_600
    assert used.activation_bytes == 4 * 1_600 + 4 + 16


def transformer() -> tuple[nn.Module, torch.Tensor]:
    layers = [nn.TransformerEncoderLayer(32, 4, 128, 0.0, "gelu", batch_first=True) for _ in range(3)]
    return nn.Sequential(*layers), torch.randn(4, 16, 32)


def convolutions() -> tuple[nn.Module, torch.Tensor]:
    blocks = [nn.Sequential(nn.Conv2d(4, 4, 3, padding=1), nn.BatchNorm2d(4), nn.ReLU()) for _ in range(6)]
    return nn.Sequential(*blocks), torch.randn(4, 4, 8, 8)


def frozen_below() -> tuple[nn.Module, torch.Tensor]:
    module = nn.Sequential(*[nn.Sequential(nn.Linear(32, 32), nn.GELU()) for _ in range(24)])
    module[:18].requires_grad_(False)
    return module, torch.randn(16, 32)


@pytest.mark.parametrize("build", [transformer, convolutions, frozen_below])
def test_the_training_peak_is_close_to_what_autograd_saves(build) -> None:
    module, x = build()
    program = read_program(capture(module, functional.mse_loss, (x, x)).document)
    saved = {}

    def note(tensor: torch.Tensor) -> torch.Tensor:
        saved[tensor.untyped_storage().data_ptr()] = tensor.untyped_storage().nbytes()
        return tensor

    with torch.autograd.graph.saved_tensors_hooks(note, lambda tensor: tensor):
        loss = functional.mse_loss(module(x), x)
    for tensor in (x, *module.state_dict().values()):
        saved.pop(tensor.untyped_storage().data_ptr(), None)
    assert loss.requires_grad
    assert (
        sum(saved.values())
        <= training_peak_bytes(program.document, program.training.graph)
        <= 1.4 * sum(saved.values())
    )

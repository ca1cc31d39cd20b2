"""Integers derived from floats are constant-folded on the buyer's machine, because rounding can change them."""

from __future__ import annotations

import math

import pytest
import torch
from torch import Tensor, nn
from torch.nn import functional

from cyxnode.executor.program.document import decode_document
from cyxnode.prepare.capture.capture import capture


class Distances(nn.Module):
    """Computes relative position buckets as T5 does, by truncating a logarithm."""

    def __init__(self, *, write: bool) -> None:
        super().__init__()
        self.write = write
        self.embed = nn.Embedding(9, 4)
        self.line = nn.Linear(4, 3)

    def forward(self, x: Tensor) -> Tensor:
        far = torch.arange(x.shape[1]) + 1
        steps = (far.float().log() / math.log(2) * 2).long()
        if self.write:
            steps[0] = 8
        return self.line(self.embed(steps).mean(0) * x.mean(1, keepdim=True))


@pytest.mark.parametrize("write", [False, True])
def test_integers_derived_from_floats_are_constant_folded(write: bool) -> None:
    x = torch.randn(5, 16)
    y = torch.randint(0, 3, (5,))
    captured = capture(Distances(write=write), functional.cross_entropy, (x, y))
    document = decode_document(captured.document)
    for graph in filter(None, (document.training, document.evaluation)):
        left = {node.operation for node in graph.nodes} & {"log.default", "arange.default"}
        assert bool(left) is write, "what is written to later must be made anew in each step"
    if not write:
        (name,) = (tensor_spec.name for tensor_spec in document.tensors if tensor_spec.dtype == "int64")
        assert captured.tensors[name].tolist()[1:8] == [2, 3, 4, 4, 5, 5, 6]

"""Float32 jobs whose frozen weights are stored in half precision."""

import pytest
import torch
from torch import nn

from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.order import check_order
from support.training.training_orders import CPU, make_order


class Probe(nn.Module):
    """A trained head on a frozen backbone, whose weights both half types hold exactly."""

    def __init__(self, dtype):
        super().__init__()
        layers = nn.Linear(16, 32), nn.GELU(), nn.Linear(32, 8)
        self.backbone = nn.Sequential(*layers).requires_grad_(False)
        self.head = nn.Linear(8, 3)
        self.dtype = dtype
        for weight in self.backbone.parameters():
            weight.copy_((weight * 64).round() / 64)
        self.backbone.to(dtype)

    def forward(self, x):
        return self.head(self.backbone(x.flatten(1).to(self.dtype)).float())


def gradient(dtype):
    order, blobs = make_order(lambda: Probe(dtype))
    assert order.precision == "float32"
    compute = Computation(check_order(order, blobs), CPU)
    return compute.gradient(compute.first, 0)


@pytest.mark.parametrize("dtype", [torch.float16, torch.bfloat16])
def test_half_precision_frozen_weights_train_like_float32_ones(dtype):
    torch.testing.assert_close(gradient(dtype), gradient(torch.float32), rtol=1e-5, atol=1e-7)

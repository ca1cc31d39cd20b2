"""A U-Net with bilinear upsampling and a per-pixel loss, on a device that refuses both in deterministic mode."""

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional

from cyxnode.executor.data.columns import Columns
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.order import check_order
from cyxnode.executor.steps.trainer import Trainer
from cyxnode.executor.training.trial import try_training
from cyxnode.prepare.capture import capture as capturing
from cyxnode.prepare.jobs.order import Recipe, order_of
from cyxnode.protocol.errors import DeviceFailed
from support.training.training_orders import CPU, result_of


class UNet(nn.Module):
    def __init__(self):
        super().__init__()
        self.down, self.middle, self.up = (nn.Conv2d(*sizes, 3, padding=1) for sizes in [(1, 4), (4, 4), (8, 2)])

    def forward(self, x):
        skip = self.down(x).relu()
        coarse = self.middle(functional.max_pool2d(skip, 2)).relu()
        return self.up(torch.cat([skip, functional.interpolate(coarse, scale_factor=2, mode="bilinear")], 1))


def segmentation_order():
    torch.manual_seed(0)
    x = torch.randn(32, 1, 8, 8)
    y = (x[:, 0] > 0).long()
    captured = capturing.capture(UNet(), functional.cross_entropy, (x[:8], y[:8]))
    data = Columns({"x": x.numpy(), "y": y.numpy().astype(np.int64)}, as_tuple=True)
    return check_order(*order_of(captured, data, data, Recipe(epochs=6, learning_rate=0.03)))


def final_loss(checked, device):
    outcome = result_of(Trainer(Computation(checked, device), bytes_max=1 << 24).train())
    assert outcome.units == 24 and not outcome.fault
    return outcome.metrics_micro[0] / 1e6


@pytest.mark.gpu
def test_it_passes_the_trial_and_learns(device):
    checked = segmentation_order()
    assert result_of(try_training(Computation(checked, device), device, float("inf"))).objection == ""
    assert final_loss(checked, device) < 0.3  # guessing gives 0.69


@pytest.mark.gpu
def test_an_undecomposed_order_runs_on_a_cpu_and_a_gpu_declines_it_as_its_own_limitation(device, monkeypatch):
    decomposed = final_loss(segmentation_order(), CPU)
    monkeypatch.setattr(capturing, "may_decompose", lambda _: False)
    checked = segmentation_order()
    assert final_loss(checked, CPU) == pytest.approx(decomposed, rel=0.02)
    with pytest.raises(DeviceFailed, match="deterministic implementation"):
        result_of(try_training(Computation(checked, device), device, float("inf")))

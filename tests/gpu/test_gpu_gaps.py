"""What runs on a CPU and needs help on a GPU: unaligned weights, integer products, little pinned memory, a pause."""

from __future__ import annotations

import os
import signal

import pytest
import torch
from torch import nn
from torch.nn import functional

import mock_cuda
from cyxnode.executor.device import transfers
from cyxnode.executor.program import interruption
from cyxnode.executor.program.interruption import Interrupted, Interruption
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.order import check_order
from cyxnode.executor.steps.validation import batch_metrics
from support.training.training_orders import CPU, finished, make_order, small_order

pytestmark = pytest.mark.gpu
MB = 1024**2


class Unaligned(nn.Module):
    """Attention biases behind a weight and a buffer of odd size. The first attention trains nothing but its bias."""

    def __init__(self):
        super().__init__()
        self.odd = nn.Parameter(torch.ones(3))
        self.bias = nn.Parameter(torch.rand(8, 8))
        self.out = nn.Linear(64, 3)
        self.register_buffer("count", torch.zeros(1))
        self.register_buffer("fading", torch.rand(8, 8))

    def forward(self, x):
        x = x.flatten(1).repeat(1, 4).view(-1, 1, 8, 8)
        self.count.add_(1)
        for bias in (self.bias, self.fading.mul_(0.5)):
            x = functional.scaled_dot_product_attention(x, x, x, bias)
        return self.out(x.flatten(1)) * self.odd


class Integers(nn.Module):
    """Products that float32 would round, and pooling, all in int64."""

    def __init__(self):
        super().__init__()
        self.out = nn.Linear(16, 3)

    def forward(self, x):
        whole = (x * 2**20).long()
        found = whole @ whole + torch.einsum("bcij,bckj->bcik", whole, whole) + functional.max_pool2d(whole, 3, 1, 1)
        found = found + functional.conv2d(whole, whole[:1, :, :3, :3], padding=1)
        return self.out((found % 7).float().flatten(1))


@pytest.mark.parametrize("module", [Unaligned, Integers])
def test_a_gpu_gives_the_gradient_and_the_evaluation_of_the_cpu(device, module):
    checked = check_order(*make_order(module, epochs=1))
    gpu = Computation(checked, device)
    cpu = Computation(checked, CPU)
    torch.testing.assert_close(gpu.gradient(gpu.first, 0), cpu.gradient(cpu.first, 0), check_device=False)
    assert batch_metrics(gpu, gpu.first, 0) == pytest.approx(batch_metrics(cpu, cpu.first, 0))
    outcome = finished(checked, device=device)[2]
    assert (outcome.units, outcome.reason) == (8, "")


@pytest.fixture
def unpinned(device):
    """No pinned memory in torch's cache, and no `Transfers` that remembers a refusal."""
    transfers.transfers_for.cache_clear()
    torch._C._host_emptyCache()
    yield
    transfers.transfers_for.cache_clear()


def test_training_continues_when_pinned_memory_runs_out(device, unpinned):
    torch.ones((), device=device).item()  # torch pins four bytes for this, and keeps them
    mock_cuda.take_counts()
    mock_cuda.configure(pinned_bytes_max=0)
    root = finished(small_order(epochs=1), device=device)[2].root
    assert mock_cuda.take_counts().bytes["pinned"] == 0
    mock_cuda.configure(pinned_bytes_max=mock_cuda.UNLIMITED)
    transfers.transfers_for.cache_clear()
    assert finished(small_order(epochs=1), device=device)[2].root == root


def test_only_a_part_of_a_large_download_is_pinned(device, unpinned, monkeypatch):
    monkeypatch.setattr(transfers, "PINNED_PIECE_BYTES", MB)
    monkeypatch.setattr(transfers, "PINNED_DOWNLOAD_MAX_BYTES", 3 * MB)
    parts = [torch.arange(first, first + MB, dtype=torch.int32) for first in (0, 7)]
    found = transfers.transfers_for(device).download_beside([part.to(device) for part in parts]).result()
    assert all(torch.equal(torch.cat(pieces), part) for pieces, part in zip(found, parts, strict=True))
    assert mock_cuda.take_counts().bytes["pinned"] == 3 * MB


def test_the_owners_signal_stops_a_backward_pass(device):
    def passed(_):
        if not done:
            os.kill(os.getpid(), interruption.SIGNAL)
        done.append(True)

    watching = Interruption()
    done = []
    x = leaf = torch.ones(4, device=device, requires_grad=True)
    for _ in range(1_000):
        (x := x.neg()).register_hook(passed)
    handler = signal.signal(interruption.SIGNAL, watching.request)
    try:
        with pytest.raises(Interrupted), watching.allowed(), watching.watching_backward(x.grad_fn):
            torch.autograd.grad(x, leaf, torch.ones_like(x))
    finally:
        signal.signal(interruption.SIGNAL, handler)
    assert len(done) <= 10

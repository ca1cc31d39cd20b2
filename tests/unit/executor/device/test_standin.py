"""The stand-in device counts honestly and refuses what CUDA refuses: other tests and a benchmark rely on both."""

from __future__ import annotations

import pytest
import torch
from torch.nn import functional

import standin
from standin import COUNTS, SETTINGS
from standin_process import on_standin


@on_standin
def test_only_a_non_blocking_copy_of_pinned_memory_is_no_sync(device):
    pinned = torch.standin.empty_pinned((4,), torch.float32).fill_(2)
    tensor = pinned.to(device, non_blocking=True)
    assert dict(COUNTS) == {"launches": 1, "bytes_to_device": 16}
    pinned.to(device)
    torch.ones(4).to(device, non_blocking=True)
    assert tensor.cpu().tolist() == [2] * 4
    assert tensor.sum().item() == 8
    assert len(tensor[tensor > 0]) == 4
    assert COUNTS["syncs"] == 5


@on_standin
def test_an_asynchronous_copy_arrives_when_the_device_has_reached_it(device):
    pinned, event = torch.standin.empty_pinned((4,), torch.float32), torch.standin.Event()
    pinned.copy_(torch.ones(4, device=device), non_blocking=True)
    event.record()
    assert not event.query() and pinned.isnan().all() and not COUNTS["syncs"]
    event.synchronize()
    assert event.query() and pinned.tolist() == [1] * 4
    assert (COUNTS["syncs"], COUNTS["bytes_to_host"]) == (1, 16)


@on_standin
def test_views_are_free_and_a_slow_foreach_counts_each_tensor(device):
    floats, mixed = [torch.ones(2, device=device)] * 3, [torch.ones(2, device=device, dtype=torch.int64)]
    standin.reset_counts()
    floats[0].view(1, 2).t().detach()
    torch._foreach_mul(floats, 2)
    assert COUNTS["launches"] == 1
    torch._foreach_mul(floats + mixed, 2)
    assert COUNTS["launches"] == 5


@on_standin
def test_it_refuses_what_cuda_refuses(device):
    x = torch.ones(1, 1, 4, 4, device=device, requires_grad=True)
    with pytest.raises(RuntimeError, match="same device"):
        x + torch.ones(4)
    with pytest.raises(RuntimeError, match="deterministic"):
        torch.autograd.grad(functional.adaptive_avg_pool2d(x, 3).sum(), x)
    with pytest.raises((RuntimeError, TypeError)):
        x.detach().numpy()


@pytest.mark.parametrize("masked", [False, True])
@on_standin
def test_attention_is_fused_and_gives_the_bits_of_the_cpu(device, masked):
    values, found = torch.randn(2, 2, 8, 4), []
    for place in (torch.device("cpu"), device):
        x = values.to(place).requires_grad_()
        mask = torch.ones(8, 8, dtype=torch.bool, device=place).tril() if masked else None
        found.append(torch.autograd.grad(functional.scaled_dot_product_attention(x, x, x, mask).sum(), x)[0].cpu())
        values = values.detach()
    assert torch.equal(*found) and "bmm" not in standin.LAUNCHES


@on_standin
def test_injected_rounding_and_failures(device):
    x = torch.ones(8, 8, device=device)
    SETTINGS.rounding = 1e-3
    assert torch.equal(x @ x, x @ x) and 0 < float((x @ x - 8).abs().max()) < 0.1
    SETTINGS.failure, SETTINGS.failure_after = "CUDA error: CUBLAS_STATUS_ALLOC_FAILED", 1
    x.add_(1)
    with pytest.raises(RuntimeError, match="CUBLAS"):
        x.add_(1)
    assert float(x[0, 0]) == 2

"""The mock GPU computes, counts, lags and fails as it says: other tests and the benchmarks rely on it."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest
import torch

import mock_cuda
from support.harness.patience import HANG_S

pytestmark = pytest.mark.gpu


def test_results_equal_the_cpus_unless_other_rounding_is_configured(device):
    x = torch.randn(16, 16)
    assert torch.equal((x.to(device) @ x.to(device)).cpu(), x @ x)
    mock_cuda.configure(rounding=1e-3)
    first, again = ((x.to(device) @ x.to(device)).cpu() for _ in range(2))
    assert torch.equal(first, again) and 5e-4 < (first - x @ x).norm() / first.norm() < 2e-3


def test_it_counts_launches_waits_and_bytes(device):
    x = torch.ones(4, 4).to(device)
    assert (x @ x).relu().view(-1)[0].item() == 4
    counts = mock_cuda.take_counts()
    assert (counts.launches, counts.launches_of("gemm"), counts.syncs.total()) == (4, 1, 2)
    assert (counts.bytes["upload"], counts.bytes["download"]) == (64, 4)


def test_a_download_arrives_only_when_the_host_has_waited_for_it(device):
    pinned = torch.empty(4, pin_memory=True)
    event = torch.cuda.Event()
    pinned.copy_(torch.ones(4, device=device), non_blocking=True)
    event.record()
    assert not event.query() and pinned.isnan().all()
    event.synchronize()
    assert pinned.tolist() == [1] * 4


@pytest.mark.parametrize("waits", [True, False])
def test_two_streams_race_unless_one_waits(device, waits):
    x = torch.ones(4, device=device)
    other = torch.cuda.Stream()
    if waits:
        other.wait_stream(torch.cuda.current_stream())
    with torch.cuda.stream(other):
        x.neg()
    torch.cuda.synchronize()
    assert mock_cuda.take_races() == ([] if waits else ["neg reads what fill_ may still write on another stream"])


def test_the_host_races_with_an_upload_that_it_has_not_waited_for(device):
    pinned = torch.ones(4, pin_memory=True)
    pinned.to(device, non_blocking=True)
    pinned.zero_()
    torch.cuda.synchronize()
    assert mock_cuda.take_races() == ["the host wrote to pinned memory that an upload may still read"]


def test_an_injected_launch_failure_occurs_once(device):
    x = torch.ones(4, device=device)
    mock_cuda.configure(failure=mock_cuda.DEVICE_SIDE_ASSERT, failure_after=1)
    x.neg()
    with pytest.raises(torch.AcceleratorError, match="device-side assert"):
        x.neg()
    assert x.neg().tolist() == [-1] * 4


def test_operators_without_a_deterministic_kernel_are_refused(device):
    x = torch.ones(1, 1, 4, 4, 4, device=device, requires_grad=True)
    with pytest.raises(RuntimeError, match="does not have a deterministic implementation"):
        torch.nn.functional.avg_pool3d(x, 2).sum().backward()


WITHOUT_NUMBERS = """
import mock_cuda, psutil, torch
from cyxnode.executor.device.plain_kernels import plain_kernels
from cyxnode.executor.program.expert_linear import expert_linear
held = torch.ones(40 << 30, dtype=torch.uint8, device="cuda").add_(1)
try:
    held.clone()
except torch.OutOfMemoryError:
    memory = [torch.cuda.max_memory_allocated(), psutil.Process().memory_info().rss]
with plain_kernels(), torch.device("cuda"):
    expert_linear(torch.zeros(4_096, 8), torch.zeros(16, 8, 8), torch.zeros(4_096, dtype=torch.int64))
print([*memory, mock_cuda.take_counts().launches_of("gemm")])
"""


def test_without_computation_a_gpu_of_any_size_needs_no_ram_and_every_expert_gets_tokens(gpu_processes):
    gpu_processes(numbers=False, vram_bytes=48 << 30)
    done = subprocess.run([sys.executable, "-c", WITHOUT_NUMBERS], capture_output=True, timeout=HANG_S, check=True)
    allocated, resident, expert_products = json.loads(done.stdout)
    assert allocated == 40 << 30 and resident < 2 << 30
    assert expert_products == 16

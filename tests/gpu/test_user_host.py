"""Real workers on hosts that users have: with many CPUs, and with a driver that never refuses memory."""

from __future__ import annotations

import gc
import subprocess

import pytest
import torch
import trio
from torch import nn
from torch.nn import functional

import mock_cuda
from cyxnode.executor.device import vram_cap
from cyxnode.executor.limits import WORKER_THREADS_MAX
from cyxnode.executor.sandbox import sandbox
from cyxnode.protocol.errors import DeviceFailed, ExecutionFailed
from cyxnode.protocol.tree import SHARED_FROM_BYTES, Part
from support.harness.patience import HANG_S
from support.processes.script_sandbox import needs_bubblewrap
from support.processes.worker_processes import ignore, only_worker, runner_without_leaks
from support.training.predict_orders import posted as posted_predictions
from support.training.predict_orders import sample_prediction
from support.training.process_claims import task_of, worked_here
from support.training.training_orders import posted

pytestmark = pytest.mark.gpu
MB = 10**6

POOL_PER_CPU = """
import os
from blake3 import blake3
from cyxnode.executor.sandbox.sandbox import limit_threads
limit_threads()
blake3(bytes(1 << 22), max_threads=len(os.sched_getaffinity(0)))
"""


@needs_bubblewrap
def test_a_thread_for_each_cpu_exceeds_the_limit_of_the_tests_workers():
    """Otherwise no GPU test would notice such a pool."""
    command, environment = sandbox.worker_command("bubblewrap", [], {}, gpu=True)
    command[command.index("-m") :] = "-c", POOL_PER_CPU
    process = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=HANG_S)
    assert "PanicException" in process.stderr and "Resource temporarily unavailable" in process.stderr


def wide_module():
    return nn.Sequential(nn.Flatten(), nn.Linear(16, 1_100), nn.Tanh(), nn.Linear(1_100, 1_100), nn.Linear(1_100, 3))


async def test_a_worker_reveals_a_state_that_several_threads_hash():
    async with runner_without_leaks(device="cuda") as gpu, gpu.work(posted(make=wide_module)) as work:
        await work.work(ignore, 1)
        assert len((await work.show(1, Part.WEIGHTS)).parts[Part.WEIGHTS]) >= SHARED_FROM_BYTES


async def test_without_a_namespace_the_accounts_other_threads_do_not_count_against_a_worker():
    async with runner_without_leaks(device="cuda", sandbox="none"):
        limits = await trio.Path(f"/proc/{only_worker().pid}/limits").read_text()
    assert limits.partition("Max processes")[2].split()[0] != str(WORKER_THREADS_MAX)


class Hungry(nn.Module):
    """Has an activation of 17 MB per example."""

    def forward(self, x):
        return x.flatten(1).repeat(1, 2**18).amax(1)


async def test_a_worker_and_a_juror_run_out_of_memory_instead_of_spilling(gpu_processes):
    gpu_processes(spills=True, vram_bytes=150 * MB)
    order = posted_predictions(sample_prediction(Hungry(), torch.randn(12, 16), batch=12)[0])
    done, show = worked_here(order)
    async with runner_without_leaks(device="cuda") as gpu:
        with pytest.raises(DeviceFailed, match=r"CUDA cannot allocate 20\d MB"):
            await gpu.judge(order, task_of(order, done, memory_mb=10**6), done.result, show)
        with pytest.raises(ExecutionFailed, match=r"CUDA cannot allocate 20\d MB"):
            async with gpu.work(order) as spilling:
                await spilling.work(ignore)


@pytest.fixture
def leave_free(device, monkeypatch):
    """Return a function that sets the free VRAM of a driver that spills, and lets one session's cap notice it."""
    monkeypatch.setattr(vram_cap, "UPDATE_INTERVAL_S", 0.0)
    mock_cuda.configure(spills=True)
    gc.collect()
    torch.cuda.empty_cache()
    cap = vram_cap.VramCap(device)

    def leave(count):
        mock_cuda.configure(taken_bytes=mock_cuda.settings().vram_bytes - mock_cuda.used_bytes() - count)
        cap.update()

    yield leave
    torch.cuda.set_per_process_memory_fraction(1.0)
    torch.cuda.empty_cache()


def allocate(count):
    torch.empty(count, dtype=torch.uint8, device="cuda")


def test_cached_blocks_are_freed_before_they_outgrow_the_gpu(leave_free):
    leave_free(500 * MB)
    for count in 200 * MB, 300 * MB, 400 * MB:
        allocate(count)
        assert mock_cuda.used_bytes() + mock_cuda.settings().taken_bytes <= mock_cuda.settings().vram_bytes


def test_a_session_gets_memory_that_becomes_free_and_keeps_it_for_its_replays(leave_free):
    leave_free(100 * MB)
    with pytest.raises(torch.OutOfMemoryError):
        allocate(400 * MB)
    leave_free(500 * MB)
    leave_free(0)
    allocate(400 * MB)


def test_the_cap_does_not_make_cudnn_change_its_engine(leave_free):
    mock_cuda.configure(convolution_workspace_bytes=256 * MB)
    leave_free(100 * MB)
    with pytest.raises(torch.OutOfMemoryError, match=r"CUDA cannot allocate 25\d MB"):
        functional.conv2d(torch.ones(1, 2, 43, 43, device="cuda"), torch.ones(2, 2, 3, 3, device="cuda"))


def test_a_replay_may_spill_into_the_memory_of_other_programs(device, leave_free):
    leave_free(100 * MB)
    with pytest.raises(torch.OutOfMemoryError):
        allocate(200 * MB)
    vram_cap.VramCap(device).allow_whole_gpu()
    allocate(200 * MB)

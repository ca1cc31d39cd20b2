"""What each compute mode turns off, and which mode gets past which defect of the GPU."""

from dataclasses import replace

import pytest

import mock_cuda
from cyxnode.executor.device.notices import Notice
from cyxnode.executor.steps.cuda_graphs import REPLAY_MISMATCH
from cyxnode.executor.training.work import TrainingWork
from cyxnode.node.hardware.models import USUAL_MODELS
from cyxnode.node.qualification import TESTED_OPERATORS
from cyxnode.protocol.errors import DeviceBusy, DeviceFailed
from cyxnode.protocol.order import encode_order
from cyxnode.protocol.ports.compute import ClaimStatus, ComputeMode, Order
from support.processes.worker_processes import ignore, runner_without_leaks
from support.training.fixed_orders import fixed_order
from support.training.process_claims import judged_here_from, task_of
from support.training.training_orders import posted, result_of

pytestmark = pytest.mark.gpu
TUNED, NO_GRAPHS, PLAIN = ComputeMode


def order_of(precision, model="packed QLoRA"):
    order, blobs = fixed_order(model, precision)
    return Order(encode_order(order), blobs)


@pytest.fixture
def inject(monkeypatch):
    from mock_cuda.faults import FAULTS

    return lambda name: FAULTS[name](monkeypatch.setattr)


def first_working_mode(order, device):
    for mode in ComputeMode:
        work = TrainingWork(replace(order, mode=mode), device)
        try:
            assert not result_of(work.attempt(0.0, 2)).objection
            assert not result_of(work.work()).ended
        except DeviceFailed:
            continue
        return mode
    return None


def test_only_the_plain_mode_changes_kernels_and_bits(device):
    roots = {}
    for mode in ComputeMode:
        mock_cuda.take_counts()
        roots[mode] = result_of(TrainingWork(replace(order_of("bf16"), mode=mode), device).work()).root
        counts = mock_cuda.take_counts()
        assert [bool(counts.launches_of(name)) for name in ("flash", "dequantize", "blake3")] == 3 * [mode is not PLAIN]
    assert roots[TUNED] == roots[NO_GRAPHS] != roots[PLAIN]


@pytest.mark.parametrize("precision", ["float32", "bf16"])
@pytest.mark.parametrize("model", USUAL_MODELS)
def test_a_sound_gpu_stays_tuned(device, model, precision):
    mock_cuda.configure(rounding=1e-7)
    order = order_of(precision, model)
    assert any(TESTED_OPERATORS[model].encode() in bytes(blob) for blob in order.blobs.values())
    assert first_working_mode(replace(order, has_jury=False), device) is TUNED


@pytest.mark.parametrize(
    ("fault", "precision", "has_jury", "mode"),
    [
        ("graph raises", "bf16", False, NO_GRAPHS),
        ("attention is wrong", "bf16", False, PLAIN),
        ("attention is wrong", "float32", True, PLAIN),
        ("attention gives NaN", "bf16", True, PLAIN),
        ("bits vary", "float32", False, TUNED),
        ("bits vary", "float32", True, PLAIN),
    ],
)
def test_a_plainer_mode_gets_past_a_defect(device, inject, fault, precision, has_jury, mode):
    inject(fault)
    assert first_working_mode(replace(order_of(precision), has_jury=has_jury), device) is mode


def test_a_nan_from_a_fused_kernel_is_not_the_orders_fault(device, inject):
    inject("attention gives NaN")
    with pytest.raises(DeviceFailed, match="step 0 was not finite"):
        result_of(TrainingWork(order_of("bf16"), device).work())


def test_a_graph_with_wrong_bits_is_reported(device, inject):
    inject("graph gives wrong bits")
    notices = []
    result_of(TrainingWork(order_of("bf16"), device, notify=notices.append).work())
    assert Notice("CUDA graphs are off", REPLAY_MISMATCH) in notices


def test_an_evaluation_without_memory_is_not_dropped(device, inject):
    inject("evaluation lacks memory")
    with pytest.raises(DeviceFailed, match="cannot allocate"):
        result_of(TrainingWork(posted(), device).work())


async def test_after_a_crash_the_slot_computes_plain_work_that_a_cpu_approves(gpu_processes):
    gpu_processes(faults=["graph crashes"])
    order = order_of("bf16")
    async with runner_without_leaks(device="cuda") as gpu:
        async with gpu.work(order) as session:
            with pytest.raises(DeviceFailed, match="SIGSEGV"):
                await session.work(ignore)
        async with gpu.work(replace(order, mode=PLAIN)) as session:
            done = await session.work(ignore)
            assert await session.recheck([1]) == ""
            finding = await judged_here_from(order, task_of(order, done), done, session)
            assert finding.status is ClaimStatus.VALID


async def test_a_job_waits_for_memory_that_a_game_has_taken(gpu_processes):
    gpu_processes(faults=["evaluation lacks memory"])
    async with runner_without_leaks(device="cuda") as gpu:
        async with gpu.work(posted()) as session:
            mock_cuda.configure(taken_bytes=8 * 10**9)
            with pytest.raises(DeviceBusy, match="other programs leave"):
                await session.work(ignore)
        gpu_processes(taken_bytes=mock_cuda.settings().vram_bytes)
        with pytest.raises(DeviceBusy, match="no worker starts"):
            async with gpu.work(posted()):
                pass

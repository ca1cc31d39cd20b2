"""A batch as a CUDA graph: the bits of eager launches, or a fallback to them."""

from __future__ import annotations

import json
import re
from functools import cache

import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader

import mock_cuda
from cyxnode.executor.program.calls import GraphRunner
from cyxnode.executor.program.interruption import INTERRUPTION, REASON
from cyxnode.executor.program.recompute import _Segment
from cyxnode.executor.steps import computation, cuda_graphs
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.events import Leaves
from cyxnode.executor.steps.model import Model
from cyxnode.executor.steps.order import activation_budget, check_order
from cyxnode.executor.steps.packing import copy_into
from cyxnode.executor.steps.trainer import Trainer
from cyxnode.node.hardware import graphs as hardware_graphs
from cyxnode.prepare.finetuning.lora import lora_job
from cyxnode.prepare.jobs.job import prepare
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.protocol.tree import Part
from support.hubs.hub_server import serving, use_hub
from support.models.tiny_model import conversations, save_tiny_model
from support.processes.worker_processes import ignore, runner_without_leaks
from support.training.data_jobs import prepared
from support.training.training_orders import finished, posted, result_of, small_order

pytestmark = pytest.mark.gpu
MB = 1024**2


@pytest.fixture
def opened(device, monkeypatch):
    """The `BatchGraphs` that the test's trainings have used."""
    found = []
    monkeypatch.setattr(
        computation, "BatchGraphs", lambda *args: found.append(cuda_graphs.BatchGraphs(*args)) or found[-1]
    )
    return found


def root(checked, device):
    _, events, outcome = finished(checked, device=device)
    assert (outcome.units, outcome.reason) == (checked.order.units, "")
    return outcome.root, outcome.metrics_micro, b"".join(event.losses for event in events if isinstance(event, Leaves))


def eager_root(checked, device):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(computation, "STEPS_MIN", 10**9)
        return root(checked, device)


class Tagger(nn.Module):
    """Sequences of any length, through attention and two dropouts."""

    def __init__(self, width=8):
        super().__init__()
        self.into = nn.Linear(4, width)
        self.out = nn.Linear(width, 2)
        self.dropout = nn.Dropout(0.3)

    def forward(self, x):
        x = self.dropout(self.into(x)).unsqueeze(1)
        return self.out(self.dropout(nn.functional.scaled_dot_product_attention(x, x, x)).mean((1, 2)))


@cache
def three_shapes(**settings):
    torch.manual_seed(0)
    batches = [(torch.rand(2, length, 4), torch.tensor([0, 1])) for length in (4, 8, 4, 12) * 3]
    ready = prepared(Tagger(), DataLoader(batches, batch_size=None), epochs=1, validation=0, **settings)
    checked = check_order(ready.order, dict(ready.blobs))
    assert len(checked.program.passes) == 3
    return checked


ORDERS = {
    "dropout, buffers and evaluations": lambda: small_order(epochs=2),
    "accumulation and clipping": lambda: small_order(epochs=1, accumulation=2, clip=0.1),
    "two ranks": lambda: small_order(epochs=1, gpus=2),
    "three shapes": three_shapes,
    "three shapes, accumulated in bf16": lambda: three_shapes(accumulation=3, precision="bf16"),
}


@pytest.mark.parametrize("name", ORDERS)
def test_graphs_give_the_bits_of_eager_launches(device, opened, name):
    checked = ORDERS[name]()
    assert root(checked, device) == eager_root(checked, device)
    assert (opened[0].fallback_reason, opened[0].replays) == ("", checked.order.units * checked.order.accumulation)


@pytest.mark.slow
@pytest.mark.parametrize(("attention_dropout", "dpo"), [(0.0, False), (0.2, False), (0.0, True)])
def test_a_packed_qlora_that_recomputes_is_replayed_with_the_bits_of_an_eager_one_that_does_not(
    device, opened, tmp_path, monkeypatch, attention_dropout, dpo
):
    folder = save_tiny_model(tmp_path / "me/tiny", layers=1)
    chats = list(map(json.loads, conversations(16).splitlines()))
    if dpo:
        wrong = {"role": "assistant", "content": "No."}
        chats = [{"chosen": one["messages"], "rejected": [one["messages"][0], wrong]} for one in chats]
    config = folder / "config.json"
    config.write_text(json.dumps(json.loads(config.read_text()) | {"attention_dropout": attention_dropout}))
    with serving(tmp_path) as server:
        use_hub(server, monkeypatch)
        training = {"precision": "bf16", "epochs": 1, "validation": 0}
        ready = prepare(lora_job("me/tiny", chats, FinetuneSpec(quantize="nf4", dropout=0.2), training)[0])
    weights = {ready.order.hub_files[0].cid: (folder / "model.safetensors").read_bytes()}
    checked = check_order(ready.order, {**ready.blobs, **weights})
    expected = eager_root(checked, device)
    recomputed = []
    recompute = _Segment.recompute
    monkeypatch.setattr(_Segment, "recompute", lambda segment: recomputed.append(recompute(segment)))
    monkeypatch.setattr(computation, "activation_budget", lambda checked, *_, **__: activation_budget(checked, 0))
    assert root(checked, device) == expected
    assert recomputed and (opened[0].fallback_reason, opened[0].replays) == ("", checked.order.units)
    compute = Computation(checked, device)
    assert len(compute._model.loss_capacities(compute.batches.get(0))) == 1 + dpo, "the host counts for every loss"


def test_a_replayed_step_takes_few_launches_and_no_wait(device):
    compute = Computation(small_order(), device)
    state = compute.new_first()
    with compute.graphed(8):
        for step in range(2):
            mock_cuda.take_counts()
            state = compute.update(state, compute.attempt(state, step).tensors, step, inplace=True)
        counts = mock_cuda.take_counts()
    assert (counts.launches_of("cudaGraphLaunch"), counts.syncs.total()) == (1, 0) and counts.launches <= 12


def test_a_state_for_a_juror_is_replayed_with_graphs(device, opened):
    trainer, _, _ = finished(small_order(epochs=1), bytes_max=0, device=device)
    result_of(trainer.show(6, [Part.WEIGHTS]))  # raises unless it has the claimed leaf
    assert [graphs.replays for graphs in opened] == [8, 6]


def after_each_batch(monkeypatch, action):
    def attempt(*arguments):
        outputs, found = real(*arguments)
        action(outputs)
        return outputs, found

    real = Model.attempt
    monkeypatch.setattr(Model, "attempt", attempt)


@pytest.mark.parametrize(("caches_a_tensor", "captures"), [(False, 3), (True, 6)])
def test_a_smaller_shape_keeps_the_graphs_unless_they_could_overwrite_what_it_caches(
    device, monkeypatch, caches_a_tensor, captures
):
    def cache_tensor(outputs):
        if caches_a_tensor and not torch.cuda.is_current_stream_capturing():
            cached.append(torch.ones(1, device=device))

    cached = []
    compute = Computation(three_shapes(), device)
    steps = {next(iter(compute.batches.get(step).values())).numel(): step for step in range(compute.order.steps)}
    after_each_batch(monkeypatch, cache_tensor)
    with compute.graphed(8) as graphs:
        for size in sorted(steps, reverse=True) * 2:
            compute.attempt(compute.first, steps[size])
        assert (graphs.captures, graphs.fallback_reason) == (captures, "")
    assert all(tensor.item() == 1 for tensor in cached)
    cached.clear()
    torch.cuda.empty_cache()


def wait_for_the_device(outputs):
    float(outputs["loss"].detach())


def differ_in_a_capture(outputs):
    outputs["loss"] = outputs["loss"] + 1e-6 * torch.cuda.is_current_stream_capturing()


@pytest.mark.parametrize(
    ("action", "reason"),
    [(wait_for_the_device, "cannot be captured.*captur"), (differ_in_a_capture, "other bits")],
)
def test_a_graph_that_fails_costs_neither_bits_nor_memory(device, opened, monkeypatch, action, reason):
    checked = small_order(epochs=1)
    expected = eager_root(checked, device)
    after_each_batch(monkeypatch, action)
    assert root(checked, device) == expected
    assert re.search(reason, opened[0].fallback_reason)
    assert {segment["segment_pool_id"] for segment in torch.cuda.memory_snapshot()} <= {(0, 0)}


def test_a_later_shape_that_cannot_be_captured_leaves_the_step_whole(device, opened, monkeypatch):
    """The capture fails in a later batch of a step, after earlier batches have advanced the random stream."""
    checked = three_shapes(accumulation=3, precision="bf16")
    expected = eager_root(checked, device)
    after_each_batch(monkeypatch, lambda outputs: opened[0].captures > 1 and wait_for_the_device(outputs))
    assert root(checked, device) == expected
    assert opened[0].replays > 0 and "cannot be captured" in opened[0].fallback_reason


def test_without_free_memory_nothing_is_captured(device, opened):
    checked = small_order(epochs=1)
    expected = eager_root(checked, device)
    mock_cuda.configure(vram_bytes=mock_cuda.used_bytes() + 128 * MB)
    assert root(checked, device) == expected
    assert opened[0].captures == 0 and "too much memory" in opened[0].fallback_reason


def test_the_graph_memory_pool_replaces_the_eager_memory(device, opened, monkeypatch):
    """Each batch and each evaluation needs 200 MB more here, which the graphs must not keep beside them."""

    def run(*arguments):
        torch.empty(200 * MB, dtype=torch.uint8, device=device)
        return real(*arguments)

    def peak(train, checked):
        torch.cuda.empty_cache()
        torch.cuda.reset_peak_memory_stats()
        if train is root:  # as in a worker, whose trial has run a step
            Computation(checked, device).gradient(Computation(checked, device).first, 0)
        train(checked, device)
        return torch.cuda.max_memory_reserved()

    real = GraphRunner.run
    monkeypatch.setattr(GraphRunner, "run", run)
    for checked in (three_shapes(), small_order(epochs=2)):
        assert peak(eager_root, checked) + cuda_graphs.SEGMENTS_BYTES >= peak(root, checked)
        assert torch.cuda.memory_reserved() > 200 * MB, "it stays reserved for the jurors' replays"
    assert [graphs.fallback_reason for graphs in opened] == ["", ""]


def test_a_long_batch_stays_eager_and_so_can_be_interrupted(device, opened):
    mock_cuda.configure(launch_ms=100)
    root(small_order(epochs=1), device)
    assert opened[0].captures == 0 and "takes over 1 s" in opened[0].fallback_reason


def test_frequent_evaluations_end_the_capturing(device, opened):
    checked = small_order(batch=64, epochs=14)
    assert root(checked, device) == eager_root(checked, device)
    assert opened[0].captures < 14 and "evaluations" in opened[0].fallback_reason


@pytest.mark.parametrize("optimizer", ["adamw", "adam", "sgd"])
def test_evaluating_and_saving_between_replays_changes_no_bit(device, opened, optimizer):
    trainer, _, outcome = finished(small_order(optimizer=optimizer, eval_steps=10, save_steps=5), device=device)
    assert opened[-1].replays and outcome.root == eager_root(small_order(optimizer=optimizer), device)[0]
    for step in 5, 10, 15, 20:
        result_of(trainer.show(step, (Part.WEIGHTS, Part.BUFFERS))).check(outcome.root, 25, step)
    assert not trainer.replay.replayed


def test_the_host_never_queues_seconds_of_replays(device):
    compute = Computation(small_order(accumulation=8), device)
    mock_cuda.configure(launch_ms=20, queue_depth=10**9)  # a batch takes over QUEUED_MS; only a wait completes it
    with compute.graphed(4) as graphs:
        compute.attempt(compute.first, 0)
        mock_cuda.take_counts()
        compute.attempt(compute.first, 1)
        assert (graphs.replays, mock_cuda.take_counts().syncs["event"]) == (16, 8)


@pytest.mark.parametrize("replays", [0, 5], ids=["in the capture", "between the batches of a step"])
def test_a_pause_drops_the_step(device, opened, monkeypatch, replays):
    def pausing(*arguments):
        if opened and opened[-1].captures and opened[-1].replays == replays:
            INTERRUPTION.request()
        return real(*arguments)

    owner, name = (cuda_graphs.BatchGraphs, "attempt") if replays else (GraphRunner, "run")
    real = getattr(owner, name)
    monkeypatch.setattr(INTERRUPTION, "requested", False)
    monkeypatch.setattr(owner, name, pausing)
    outcome = result_of(Trainer(Computation(small_order(accumulation=2), device), bytes_max=MB).train())
    assert (outcome.units, outcome.reason, outcome.fault, opened[0].replays) == (replays // 2, REASON, False, replays)


@pytest.mark.slow
async def test_a_sandboxed_worker_replays_graphs(device, gpu_processes):
    """The mock GPU fails after fewer launches than 64 eager steps need, so only replayed graphs can finish."""
    gpu_processes(failure=mock_cuda.LAUNCH_FAILURE, failure_after=2_000)
    async with runner_without_leaks(device="cuda") as runner, runner.work(posted(epochs=1, batch=1)) as work:
        done = await work.work(ignore)
    assert (done.units, done.root) == (64, eager_root(small_order(epochs=1, batch=1), device)[0])


def test_the_check_for_real_gpus_notices_a_graph_that_repeats_its_first_batch(device, monkeypatch):
    def copy_once(targets, sources):
        if targets[0].data_ptr() not in filled:
            filled.add(targets[0].data_ptr())
            copy_into(targets, sources)

    filled = set()
    monkeypatch.setattr(hardware_graphs, "MODELS", ["cnn"])
    assert hardware_graphs.compare_graphs(device, "float32") == (True, "cnn: the same bits")
    monkeypatch.setattr(cuda_graphs, "copy_into", copy_once)
    assert hardware_graphs.compare_graphs(device, "float32") == (False, f"cnn: {cuda_graphs.REPLAY_MISMATCH}")

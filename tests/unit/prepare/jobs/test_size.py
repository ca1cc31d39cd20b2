"""What an order may hold is limited by the slot that bids for it, and the buyer announces what it needs."""

from __future__ import annotations

import mmap

import numpy as np
import pytest
import torch
from torch import nn

from cyxnode.common import files
from cyxnode.executor.data import scratch
from cyxnode.executor.data.tensors import read_tensors, write_tensors
from cyxnode.executor.program.check import read_program
from cyxnode.executor.steps.order import WORKSPACE_BYTES, check_order
from cyxnode.prepare.jobs.job import Job, prepare
from cyxnode.prepare.jobs.module import load_weights
from cyxnode.prepare.request import training_request
from cyxnode.protocol.errors import LocalError
from cyxnode.scheduler.buyer.quote import Quote
from cyxnode.scheduler.buyer.terms import JobTerms
from support.training.small_programs import graph, line_document, node, packed, value
from support.training.training_orders import finished


def needed_mb(module: nn.Module, rows: int = 8, requested_mb: int = 1) -> int:
    data = torch.zeros(rows, 1_000), torch.zeros(rows, 1)
    prepared = prepare(Job(model=module, data=data, batch_size=4, validation=0))
    return training_request(prepared, JobTerms(min_memory_mb=requested_mb)).size.memory_mb


def test_frozen_weights_count_once_and_data_not_at_all() -> None:
    module = nn.Sequential(nn.Linear(1_000, 2_500, bias=False).requires_grad_(False), nn.Linear(2_500, 1))  # 10 MB
    # and once more while a juror perturbs the largest matrix
    assert needed_mb(module) == needed_mb(module, rows=2_000) == WORKSPACE_BYTES // 10**6 + 22
    assert needed_mb(module, requested_mb=500) == 500


@pytest.mark.parametrize("workspace_bytes", [WORKSPACE_BYTES, 0])  # Without it, a juror needs twice as much.
def test_an_unverified_job_does_not_announce_a_jurors_memory(workspace_bytes, monkeypatch) -> None:
    monkeypatch.setattr("cyxnode.executor.steps.order.WORKSPACE_BYTES", workspace_bytes)
    module = nn.Sequential(nn.Linear(1_000, 2_500, bias=False).requires_grad_(False), nn.Linear(2_500, 1))
    prepared = prepare(Job(model=module, data=(torch.zeros(8, 1_000), torch.zeros(8, 1)), batch_size=4, validation=0))
    quote = Quote.of(training_request(prepared, JobTerms(min_memory_mb=1)))
    announced_mb = [quote.with_terms(min_jury=count).announce(0, bytes(32), 1).memory_mb for count in (3, 0)]
    assert announced_mb == [workspace_bytes // 10**6 + 22, workspace_bytes // 10**6 + 11]


@pytest.mark.parametrize(("held_out", "rows"), [(256, 8), (35, 7), (3, 3), (97, 8)])
def test_validation_batches_are_no_larger_than_those_of_training(held_out, rows) -> None:
    data, validation = ((torch.zeros(count, 3), torch.zeros(count, 1)) for count in (16, held_out))
    prepared = prepare(Job(model=nn.Linear(3, 1), data=data, batch_size=8, validation=validation))
    assert read_program(prepared.captured.document).evaluation.rows == rows
    assert any("drops the last 1 of 97" in note for note in prepared.notes) == (held_out == 97)


def test_weights_of_a_16_bit_checkpoint_travel_and_stay_in_that_type_and_train_alike(monkeypatch) -> None:
    def trained():
        torch.manual_seed(0)
        base = nn.Sequential(nn.Embedding(9, 64), nn.Linear(64, 64)).bfloat16().float().requires_grad_(False)
        data = torch.arange(8), torch.randn(8, 1)
        module = nn.Sequential(base, nn.Linear(64, 64), base[1], nn.Linear(64, 1))
        prepared = prepare(Job(model=module, data=data, batch_size=4, validation=0))
        checked = check_order(prepared.order, prepared.blobs)
        return checked.frozen.fetched_bytes, checked.frozen.memory_bytes, finished(checked)[2].weights

    *sizes, weights = trained()
    assert sizes == [2 * (9 + 64) * 64 + 4 * 64] * 2
    monkeypatch.setattr("cyxnode.prepare.jobs.hub_weights._narrowed", lambda weight: weight)
    assert trained() == (*[4 * (9 + 64 + 1) * 64] * 2, weights)


def test_activations_beyond_any_one_gpu_are_left_to_the_bidders() -> None:
    def document(side: int) -> bytes:
        nodes = [
            node("new_zeros.default", value(1), [1 << 20, side], result=["float32", [1 << 20, side]]),
            node("sum.default", value(2), result=["float32", []]),
        ]
        one = graph(nodes, 3, x=["float32", [4, 1]])
        return packed(line_document(training=one, evaluation=one))

    assert read_program(document(1 << 16)).training.activation_bytes > 256 * 1024**3
    with pytest.raises(LocalError, match="has a tensor of"):
        read_program(document(1 << 30))


def test_a_large_first_state_and_large_frozen_weights_lie_on_the_disk(monkeypatch) -> None:
    monkeypatch.setattr(scratch, "LOADED_MAX_BYTES", 100)
    module = nn.Sequential(nn.Linear(8, 16).requires_grad_(False), nn.BatchNorm1d(16), nn.Linear(16, 1))
    prepared = prepare(Job(model=module, data=(torch.randn(8, 8), torch.randn(8, 1)), batch_size=4, validation=0))
    state = prepared.blobs[prepared.order.first_state]
    fixed = prepared.blobs[prepared.order.fixed]
    assert isinstance(state.obj, np.memmap) and isinstance(fixed.obj, np.memmap)
    document = read_program(prepared.captured.document).document
    names = document.names("trained") + document.names("written")
    assert bytes(state) == b"".join(module.state_dict()[name].numpy().tobytes() for name in names)
    assert np.array_equal(read_tensors(fixed)["0.weight"], module[0].weight)


def test_a_large_result_is_loaded_from_its_file(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(files, "READ_WHOLE_MAX_BYTES", 10)
    path = tmp_path / "weights.safetensors"
    module = nn.Linear(3, 2)
    path.write_bytes(write_tensors({"weight": np.full((2, 3), 7, np.float32)}))
    assert isinstance(files.read_or_map(path).obj, mmap.mmap)
    load_weights(module, path)
    assert module.weight.eq(7).all()


def test_a_model_may_have_as_many_tensors_as_its_graph() -> None:
    tensors = {f"model.layers.{number}.{'experts.' * 24}weight": np.zeros(1, np.float32) for number in range(20_000)}
    assert read_tensors(write_tensors(tensors)).keys() == tensors.keys()

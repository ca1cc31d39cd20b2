"""Steps that several ranks share, computed on one device as a juror does."""

from __future__ import annotations

import msgspec
import pytest
import torch
from msgspec.structs import replace

import mock_cuda
from cyxnode.executor.judging.juror import Verdict, judge_claim
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.order import check_order
from cyxnode.protocol.errors import RemoteError
from cyxnode.protocol.order import decode_order, encode_order
from cyxnode.protocol.tree import STATE
from support.training.judged_orders import Coarse, claim_of, drive, shown_by, train
from support.training.training_orders import CPU, examples, finished, make_order, result_of, small_order


def verdict(worker):
    trainer, outcome = train(worker)
    work = judge_claim(Computation(worker.checked, CPU), claim_of(worker, outcome), (3, 4, 1, 2), seed=1)
    return drive(work, shown_by(trainer)).verdict


def test_an_order_for_one_device_does_not_name_gpus_and_others_must_divide_their_steps():
    assert b"gpus" not in encode_order(make_order()[0])
    order, _ = make_order(gpus=2, accumulation=3)
    assert (order.ranks, order.accumulation) == (2, 6) and decode_order(encode_order(order)) == order
    for gpus in (0, 1, 4, 18):
        with pytest.raises(RemoteError):
            decode_order(msgspec.msgpack.encode(msgspec.msgpack.decode(encode_order(order)) | {"gpus": gpus}))


@pytest.mark.slow
@pytest.mark.parametrize("changes", [{"gpus": 2}, {"gpus": 4, "accumulation": 2, "clip": 0.1, "epochs": 4}])
@pytest.mark.parametrize("machine", [Computation, Coarse])
def test_honest_steps_with_dropout_and_batch_norm_pass(machine, changes):
    assert verdict(machine(small_order(**changes), CPU)) is Verdict.RIGHT


class WithoutLastRank(Computation):
    def rank_sum(self, state, step, rank, edges=None):
        total, buffers = super().rank_sum(state, step, rank, edges)
        return total.zero_() if rank == self.order.ranks - 1 else total, buffers


class WithBuffersOfRank1(Computation):
    def rank_sum(self, state, step, rank, edges=None):
        return super().rank_sum(state, step, rank, edges)[0], super().rank_sum(state, step, 1)[1]


@pytest.mark.parametrize("cheat", [WithoutLastRank, WithBuffersOfRank1])
def test_a_worker_that_departs_from_the_step_is_rejected(cheat):
    assert verdict(cheat(small_order(gpus=4, epochs=2), CPU)) is Verdict.FALSE


def test_a_micro_batch_has_its_own_random_numbers_whichever_rank_takes_it():
    compute = Computation(small_order(gpus=2, accumulation=2), CPU)
    first, third = (draws.uniform((4,)) for _, draws in compute._batches_of(0, 0))
    second, _ = (draws.uniform((4,)) for _, draws in compute._batches_of(0, 1))
    assert not torch.equal(first, second) and not torch.equal(first, third)
    order, blobs = make_order(gpus=2, accumulation=2)
    on_four = Computation(check_order(replace(order, gpus=4), blobs), CPU)
    assert torch.equal(next(on_four._batches_of(0, 2))[1].uniform((4,)), third)


def test_another_node_resumes_from_a_state_and_ends_with_the_same_weights():
    trainer, _, whole = finished(small_order(gpus=2))
    saved = b"".join(result_of(trainer.show(5, STATE)).parts[part] for part in STATE)
    rest = finished(small_order(saved, gpus=2, first_step=5))[2]
    assert (rest.units, rest.weights) == (whole.units - 5, whole.weights)


@pytest.mark.gpu
def test_a_step_of_several_ranks_does_not_wait_for_the_host(device):
    checked = check_order(*make_order(train=examples(800, 1), gpus=2, clip=0.1, epochs=1))
    compute = Computation(checked, device)
    state = compute.new_first()
    compute.attempt(state, 0)
    mock_cuda.take_counts()
    for step in range(3):
        state = compute.update(state, compute.attempt(state, step).tensors, step, inplace=True)
    assert not mock_cuda.take_counts().syncs
    assert finished(checked, device=device)[2] == finished(checked)[2]

"""Tests the cost of revealing states, and that a worker reveals only those that it has claimed."""

import pytest

from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.trainer import Trainer
from cyxnode.executor.training.work import TrainingWork
from cyxnode.protocol.errors import ExecutionFailed
from cyxnode.protocol.evidence import slices
from cyxnode.protocol.evidence.slices import encode_slices
from cyxnode.protocol.tree import HASHED, STATE, Part
from support.training.judged_orders import judged_order
from support.training.training_orders import CPU, posted, result_of, small_order


def trained(slots):
    compute = Computation(small_order(epochs=32), CPU)
    trainer = Trainer(compute, bytes_max=slots * 4_096 * -(-compute.layout.state_bytes // 4_096))
    result_of(trainer.train())
    return compute, trainer


def test_a_state_is_rebuilt_once_for_all_jurors():
    _, trainer = trained(slots=20)
    leaves = [0, 256, 44, 45, 130, 131, 9, 10, 222, 223]

    def juror():
        return [result_of(trainer.show(leaf, HASHED)) for leaf in leaves]

    first = juror()
    replayed = trainer.replay.replayed
    assert 0 < replayed <= 4 * 64
    assert juror() == first == juror()
    assert trainer.replay.replayed == replayed


def test_the_last_gradient_and_empty_activation_masks_need_no_step(monkeypatch):
    compute, trainer = trained(slots=20)
    monkeypatch.setattr(compute, "attempt", None)
    monkeypatch.setattr(compute._model, "has_edges", False)
    result_of(trainer.show(256, HASHED)).check(trainer.replay.root, 257, 256)
    compute.with_masks(result_of(trainer.show(256, (Part.SIDES,))).parts[Part.SIDES])
    assert trainer.replay.replayed == 0


@pytest.mark.parametrize(("ram_bytes", "replayed"), [(8 << 30, 0), (1 << 20, 1)])
def test_a_short_claim_replays_no_gradient_if_there_is_spare_ram(ram_bytes, replayed):
    work = TrainingWork(posted(), CPU, 1 << 24, ram_bytes=ram_bytes)
    done = result_of(work.work(8))
    result_of(work.show(1, Part.WEIGHTS))
    work._replay.replayed = 0
    result_of(work.show(1, Part.GRADIENT)).check(done.root, 9, 1)
    assert work._replay.replayed == replayed


def test_a_state_that_comes_out_differently_is_not_shown(monkeypatch):
    compute, trainer = trained(slots=2)
    optimizer = compute.optimizer
    monkeypatch.setattr(compute, "optimizer", lambda step: optimizer(step + 1))
    with pytest.raises(ExecutionFailed, match="replay does not reproduce the checkpoint after step"):
        result_of(trainer.show(3, (Part.WEIGHTS,)))


def test_a_gradient_that_comes_out_differently_is_not_shown(monkeypatch):
    compute, trainer = trained(slots=20)
    result_of(trainer.show(2, STATE))
    result_of(trainer.show(3, STATE))
    attempt = compute.attempt
    monkeypatch.setattr(compute, "attempt", lambda state, step: attempt(state, step + 1))
    with pytest.raises(ExecutionFailed, match="replay does not reproduce the gradient of step 2"):
        result_of(trainer.show(3, (Part.GRADIENT,)))


@pytest.mark.gpu
def test_a_device_opens_the_same_slices_with_its_kernel(device, monkeypatch):
    def opened(on):
        trainer = Trainer(Computation(judged_order("mlp", steps=16), on), bytes_max=1 << 20)
        result_of(trainer.train(3))
        return result_of(trainer.show(2, (*STATE[:3], Part.GRADIENT), encode_slices([1, 7, 13])))

    on_cpu = opened(CPU)
    monkeypatch.setattr(slices, "slice_values", None)
    assert opened(device) == on_cpu

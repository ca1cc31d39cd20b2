"""A training with `patience` ends at the step, and with the weights, that the plain rule gives."""

import math

import pytest
from msgspec.structs import replace

from cyxnode.executor.sandbox.kept_checkpoints import KeptCheckpoints
from cyxnode.executor.training.work import TrainingWork
from cyxnode.protocol.early_stopping import Plateau, stopping_step
from cyxnode.protocol.order import decode_order, encode_order
from cyxnode.protocol.ports.compute import Order
from support.training.training_orders import CPU, evaluated, posted, result_of

ROOM = 1 << 24


def changed(order, **changes):
    return Order(encode_order(replace(decode_order(order.encoded), **changes)), order.blobs)


def plain_stop(validations, patience):
    """Return the step at which the usual loop of a PyTorch script breaks."""
    best, stale = math.inf, 0
    for step, (loss, *_) in validations.items():
        best, stale = (loss, 0) if loss < best else (best, stale + 1)
        if stale == patience:
            return step
    raise AssertionError("the validation loss never stalls")


@pytest.mark.parametrize("changes", [{}, {"eval_steps": 5}, {"schedule": "cosine", "gpus": 2}])
def test_it_ends_with_the_weights_of_the_plain_rule(changes):
    order = posted(epochs=30, **changes)
    validations, _ = evaluated(TrainingWork(order, CPU, ROOM).work())
    last_step = plain_stop(validations, 3)
    assert last_step == stopping_step(3, {step: metrics[0] for step, metrics in validations.items()})
    expected = result_of(TrainingWork(order, CPU, ROOM).work(last_step))
    done = result_of(TrainingWork(changed(order, patience=3), CPU, ROOM).work())
    assert (done.units, done.root, done.result) == (last_step, expected.root, expected.result)
    assert done.units < max(validations) and "did not improve for 3 evaluations" in done.ended


@pytest.mark.parametrize("steps_before_end", [0, 5, 7])
def test_a_new_session_ends_at_the_same_step(tmp_path, steps_before_end):
    order = changed(posted(epochs=30, eval_steps=5), patience=3)
    whole = result_of(TrainingWork(order, CPU, ROOM).work())
    checkpoints = KeptCheckpoints(tmp_path, b"")
    with checkpoints.open(bytes(36)) as file:
        events = TrainingWork(order, CPU, ROOM, file.fileno()).work(whole.units - steps_before_end)
        *_, plateau = (event.plateau for event in events if event is not None and event.plateau)
    with checkpoints.open(bytes(36)) as file:
        done = result_of(TrainingWork(changed(order, plateau=plateau), CPU, ROOM, file.fileno()).work())
    assert (done.units, done.root) == (whole.units, whole.root)


def test_an_order_with_a_plateau_just_before_an_epochs_end_gets_a_count_that_jurors_accept():
    order = posted(epochs=3)
    epoch_steps = decode_order(order.encoded).steps // 3
    before = Plateau(epoch_steps - 1, 0, -1, 0)
    order = changed(order, steps=3 * epoch_steps - 3, patience=5, plateau=before)
    *_, after = (event.plateau for event in TrainingWork(order, CPU, ROOM).work() if event and event.plateau)
    assert after != before and decode_order(order.encoded).can_count(before, after)

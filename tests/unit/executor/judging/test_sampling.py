"""Jurors at large states: what they download, and that a sample hides no cheat that saves work."""

import dataclasses

import pytest
import torch

from cyxnode.executor.judging import juror
from cyxnode.executor.judging.juror import Judgement, Verdict, judge_claim
from cyxnode.executor.judging.sampling import draw_slices
from cyxnode.executor.steps.computation import Computation
from cyxnode.protocol.limits.verification import SLICES_MAX
from cyxnode.protocol.tree import STATE, Part
from support.training.judged_orders import Arithmetic, Cheating, claim_of, drive, judged_order, shown_by, train
from support.training.training_orders import CPU

DRAWN = (3, 14, 9, 12)


@pytest.fixture(autouse=True)
def every_state_is_large(monkeypatch):
    monkeypatch.setattr(juror, "SLICED_FROM_BYTES", 0)


def train_and_judge(worker, drawn=DRAWN, spoil=lambda ask, revealed_state: revealed_state):
    """Train and verify a claim. Return the judgement, the juror's queries and the number of bytes revealed."""
    trainer, outcome = train(worker)
    show = shown_by(trainer)
    queries = []
    sizes = []

    def answer(ask):
        queries.append(ask)
        revealed_state = show(ask)
        sizes.extend(map(len, revealed_state.parts.values()))
        return spoil(ask, revealed_state)

    work = judge_claim(Computation(worker.checked, CPU), claim_of(worker, outcome), drawn, seed=1)
    return drive(work, answer), queries, sum(sizes)


@pytest.mark.parametrize(
    ("kind", "optimizer"), [("wide", "adamw"), ("wide", "sgd"), ("resnet", "adam"), ("gpt", "adamw")]
)
@pytest.mark.long
def test_an_honest_claim_is_right_without_a_whole_state(kind, optimizer):
    worker = Computation(judged_order(kind, optimizer, 16), CPU)
    found, queries, size = train_and_judge(worker)
    assert found == Judgement(Verdict.RIGHT)
    assert all(ask.slices or not {Part.MOMENTS, Part.GRADIENT} & {*ask.parts} for ask in queries)
    if kind == "wide":
        assert size < 3 * worker.layout.state_bytes


class Tf32(Computation):
    def attempt(self, *args, **options):
        with Arithmetic(10):
            return super().attempt(*args, **options)


@pytest.mark.slow
def test_cheaper_arithmetic_is_rejected_and_on_whole_states_only():
    found, queries, _ = train_and_judge(Tf32(judged_order("wide", steps=16), CPU))
    assert (found.verdict, found.unit) == (Verdict.FALSE, 3)
    whole_parts = [(ask.step, ask.parts) for ask in queries if not ask.slices]
    assert (2, STATE) in whole_parts and (3, (Part.GRADIENT, Part.BUFFERS)) in whole_parts


@pytest.mark.parametrize("name", ["w.4.weight", "m.1.weight", "v.6.weight", "w.1.bias"])
@pytest.mark.long
def test_every_tensor_of_every_part_is_sampled(name):
    def spoil(step, before, after):
        return {**after, name: before[name]} if step == 8 else after

    found, _, _ = train_and_judge(Cheating(judged_order("wide", steps=16), spoil))
    assert (found.verdict, found.unit) == (Verdict.FALSE, 9)


def pushed(step, before, after):
    """Shift a single weight in step 8."""
    weight = after["w.4.weight"].clone()
    weight[300, 7] += 50 * (step == 8)
    return {**after, "w.4.weight": weight}


@pytest.mark.slow
def test_a_push_on_one_weight_escapes_the_sample_but_not_a_whole_check(monkeypatch):
    worker = Cheating(judged_order("wide", steps=16), pushed)
    assert train_and_judge(worker)[0].verdict is Verdict.RIGHT
    monkeypatch.setattr(juror, "SLICED_FROM_BYTES", 1 << 60)
    assert train_and_judge(worker)[0].verdict is Verdict.FALSE


@pytest.mark.parametrize("part", [Part.MOMENTS, Part.GRADIENT])
def test_slices_that_are_not_proven_are_not_used(part):
    def spoil(ask, revealed_state):
        if not ask.slices or part not in ask.parts:
            return revealed_state
        opening = revealed_state.parts[part]
        return dataclasses.replace(
            revealed_state, parts={**revealed_state.parts, part: opening[:8] + b"x" * 4 + opening[12:]}
        )

    found, _, _ = train_and_judge(Computation(judged_order("wide", steps=16), CPU), spoil=spoil)
    assert found.verdict is Verdict.NOT_SHOWN and "do not match the claim" in found.reason


def spans(*sizes):
    ends = torch.tensor((0, *sizes)).cumsum(0).tolist()
    return {str(number): range(ends[number], ends[number + 1]) for number in range(len(sizes))}


def test_the_seed_alone_names_the_sample():
    layout = spans(1_000_000, 100, 3_000_000)
    one = draw_slices(layout, b"a")
    assert one == draw_slices(layout, b"a") != draw_slices(layout, b"b")
    assert 976 in one and 55 <= len(one) <= 65


@pytest.mark.parametrize("sizes", [(2**28,) * 30, (4_096,) * 20_000, (4_000, 2**21) * 3_400])
def test_a_sample_of_any_model_fits_one_request(sizes):
    assert len(draw_slices(spans(*sizes), b"a")) <= SLICES_MAX


class OtherMoments(Computation):
    def deliver(self, state):
        return super().deliver({name: value * 2 if name[0] == "v" else value for name, value in state.items()})


@pytest.mark.slow
@pytest.mark.parametrize(("worker", "verdict"), [(Computation, Verdict.RIGHT), (OtherMoments, Verdict.FALSE)])
def test_a_delivered_optimizer_state_is_verified(worker, verdict):
    found, _, _ = train_and_judge(worker(judged_order("wide", steps=16, also_deliver="optimizer_state"), CPU))
    assert found.verdict == verdict

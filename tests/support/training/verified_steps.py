"""Trains a few steps, and checks one of them as a juror with other rounding does."""

from cyxnode.executor.judging.perturbation import Dithered, Noise, PerturbedOperands
from cyxnode.executor.judging.rule import can_be_judged, judge_step
from cyxnode.executor.steps.computation import Computation
from support.training.training_orders import result_of


def train_and_judge(compute: Computation):
    """Three steps, of which the last is computed with other rounding; the state after them and a juror's finding."""
    assert result_of(can_be_judged(compute, 0, compute.first, 0, 2))
    state = compute.first
    for step in range(2):
        state = compute.update(state, compute.gradient(state, step), step)
    with Dithered(7) if compute.precision == "bf16" else PerturbedOperands(Noise(7)):
        gradient = compute.gradient(state, 2)
    after = compute.update(state, gradient, 2)

    def elsewhere():
        yield
        return compute.with_masks(compute.sides(state, 2))

    return after, result_of(judge_step(compute, 2, state, after | gradient, compute.gradient(state, 2), 1, elsewhere))


def is_right(finding) -> bool:
    return not (finding.invalid or finding.unverifiable or finding.inconclusive)

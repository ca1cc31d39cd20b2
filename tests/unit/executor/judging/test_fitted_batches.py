"""A batch that the model already fits has a gradient that is mostly rounding. Jurors approve it, but not a cheat."""

import math

import pytest
import torch
from torch import nn
from torch.nn import functional

from cyxnode.executor.data.columns import Columns
from cyxnode.executor.judging import juror
from cyxnode.executor.judging.fitted_batches import UNAMPLIFIED_ALLOWANCE, fit_allowance
from cyxnode.executor.judging.juror import Verdict, judge_claim
from cyxnode.executor.judging.perturbation import Noise, PerturbedOperands
from cyxnode.executor.judging.rule import can_be_judged, judge_gradient
from cyxnode.executor.program.operators import fused_linear_cross_entropy
from cyxnode.executor.steps.computation import Computation, StepGradient
from cyxnode.executor.steps.order import check_order
from cyxnode.prepare.capture.capture import capture
from cyxnode.prepare.jobs.order import Recipe, order_of
from support.training.gpu_arithmetic.gpus import GPUS
from support.training.judged_orders import Cheating, claim_of, drive, shown_by, train
from support.training.training_orders import CPU, result_of

CLASSES = 50_000
WIDTH = 48
ROWS = 8


class Labeller(nn.Module):
    """Predicts that token i has label i, with a logit of `confidence`. The other logits are near 0."""

    def __init__(self, confidence):
        super().__init__()
        self.head = nn.Linear(WIDTH, CLASSES, bias=False).requires_grad_(False)
        self.head.weight.copy_(functional.normalize(torch.randn(CLASSES, WIDTH)))
        self.embedding = nn.Embedding.from_pretrained(confidence * self.head.weight[: 2 * ROWS])
        self.adapter = nn.Linear(WIDTH, WIDTH, bias=False)
        nn.init.zeros_(self.adapter.weight)

    def features(self, tokens):
        x = self.embedding(tokens)
        return x + self.adapter(x)

    def forward(self, tokens):
        return self.head(self.features(tokens)).float()


def of_label(values, tokens):
    return values.gather(1, tokens[:, None])[:, 0]


LOSSES = {
    "fused": lambda model, x: fused_linear_cross_entropy([model.features(x)], [model.head.weight], x) / ROWS,
    "cross_entropy": lambda model, x: functional.cross_entropy(model(x), x),
    "summed": lambda model, x: functional.nll_loss(model(x).log_softmax(1), x, reduction="sum"),
    "log of softmax": lambda model, x: -of_label(model(x).softmax(1), x).log().mean(),
    "logsumexp": lambda model, x: (model(x).logsumexp(1) - of_label(model(x), x)).mean(),
}


def order_for(module, loss, columns, precision="float32", **recipe):
    captured = capture(module, loss, {name: column[:ROWS] for name, column in columns.items()}, precision=precision)
    data = Columns({name: column.numpy() for name, column in columns.items()})
    return check_order(*order_of(captured, data, None, Recipe(**recipe)))


def labelling_order(loss, confidence, precision="float32", **recipe):
    torch.manual_seed(0)
    columns = {"x": torch.arange(2 * ROWS)}
    return order_for(
        Labeller(confidence), lambda model, batch: LOSSES[loss](model, batch["x"]), columns, precision, **recipe
    )


def finding_for(compute, gradient, state=None):
    state = state or compute.first
    return result_of(judge_gradient(compute, 0, state, gradient, compute.gradient(state, 0), 1, None, enough=0.1))


def loss_of(compute, state=None):
    return compute.loss(state or compute.first, 0)


class OnGpu(Computation):
    def attempt(self, *args):
        with GPUS["T4"]():
            return super().attempt(*args)


@pytest.mark.slow
@pytest.mark.parametrize(("confidence", "loss_max"), [(23, 1e-3), (30, 3e-5), (36, 2e-6), (39, 3e-7)])
@pytest.mark.parametrize(
    ("loss", "precision"), [*((name, "float32") for name in LOSSES), ("fused", "bf16"), ("cross_entropy", "bf16")]
)
def test_a_fitted_step_of_a_gpu_is_approved_with_a_margin(loss, precision, confidence, loss_max):
    checked = labelling_order(loss, confidence, precision)
    compute = Computation(checked, CPU)
    assert loss_of(compute) < loss_max * (ROWS if loss == "summed" else 1)
    finding = finding_for(compute, OnGpu(checked, CPU).gradient(compute.first, 0))
    assert finding.is_approved and finding.excess < (0.2 if precision == "float32" else 0.5), finding
    if loss != "logsumexp":  # That loss is itself rounding at such a first step, so a worker declines the job.
        assert result_of(can_be_judged(compute, 0, compute.first, 1))


@pytest.mark.parametrize("sliced_from_bytes", [math.inf, 0], ids=["whole states", "slices"])
def test_a_claim_of_fitted_steps_is_approved(sliced_from_bytes, monkeypatch):
    monkeypatch.setattr(juror, "SLICED_FROM_BYTES", sliced_from_bytes)
    checked = labelling_order("fused", 39)
    worker = OnGpu(checked, CPU)
    compute = Computation(checked, CPU)
    gradients = [one.gradient(compute.first, 0)["g.adapter.weight"] for one in (worker, compute)]
    assert torch.dist(*gradients) > 0.1 * gradients[1].norm()
    trainer, outcome = train(worker)
    assert (
        drive(judge_claim(compute, claim_of(worker, outcome), [1], seed=1), shown_by(trainer)).verdict is Verdict.RIGHT
    )


def test_half_a_batch_is_invalid_at_a_loss_of_a_thousandth():
    compute = Computation(labelling_order("fused", 22), CPU)
    assert 1e-3 < loss_of(compute) < 2e-3
    assert finding_for(compute, compute.variant("half batch").gradient(compute.first, 0)).invalid


@pytest.mark.slow
@pytest.mark.parametrize(
    ("classes", "reduction", "scale"), [(150_000, "mean", 1), (50_000, "sum", 1), (50_000, "sum", 64)]
)
def test_a_job_whose_wrong_classes_are_all_equally_unlikely_is_accepted_and_approved(classes, reduction, scale):
    """Each of their probabilities is so small that a sum near 1 loses it."""
    torch.manual_seed(0)
    module = nn.Linear(4, classes)
    module.weight.data *= 0.1
    module.bias.data = 17.5 * (torch.arange(classes) == 0)
    checked = order_for(
        module,
        lambda model, batch: scale * functional.cross_entropy(model(batch["x"]), batch["y"], reduction=reduction),
        {"x": torch.randn(2 * ROWS, 4), "y": torch.zeros(2 * ROWS, dtype=torch.long)},
    )
    compute = Computation(checked, CPU)
    assert loss_of(compute) > 3e-3
    assert result_of(can_be_judged(compute, 0, compute.first, 1))
    assert finding_for(compute, OnGpu(checked, CPU).gradient(compute.first, 0)).is_approved
    zeros = {name: torch.zeros_like(value) for name, value in compute.gradient(compute.first, 0).items()}
    assert finding_for(compute, zeros).invalid


def test_a_fitted_regression_is_approved():
    torch.manual_seed(0)
    x = torch.randn(2 * ROWS, 4)
    module = nn.Linear(4, 1, bias=False)
    y = module(x).detach() + 2e-4 * torch.randn(2 * ROWS, 1)
    checked = order_for(
        module, lambda model, batch: functional.mse_loss(model(batch["x"]), batch["y"]), {"x": x, "y": y}
    )
    compute = Computation(checked, CPU)
    assert loss_of(compute) < 1e-7
    with PerturbedOperands(Noise(77)):
        gradient = compute.gradient(compute.first, 0)
    assert 0 < finding_for(compute, gradient).excess < 0.2


def policy_gradient(model, batch):
    advantages = batch["y"][:, 0] - batch["y"][:, 0].mean()
    return -(model(batch["x"]).log_softmax(1)[:, 0] * advantages).mean()


def small_regression(model, batch):
    return functional.mse_loss(model(batch["x"].square().log()).diff(), 0.01 * batch["y"][:, 1:])


@pytest.mark.parametrize("loss", [policy_gradient, small_regression])
def test_a_tiny_loss_of_a_model_that_fits_nothing_excuses_no_rounding_error(loss):
    """With equal, huge weights in the last layer, all outputs are the same, and the gradient is rounding."""
    torch.manual_seed(0)
    module = nn.Sequential(nn.Linear(4, 8), nn.Linear(8, 3, bias=False))
    compute = Computation(order_for(module, loss, {"x": torch.randn(2 * ROWS, 4), "y": torch.randn(2 * ROWS, 3)}), CPU)
    state = {name: 1e-9 * value for name, value in compute.first.items()} | {"w.1.weight": torch.full((3, 8), 1e9)}
    assert abs(loss_of(compute, state)) < 1e-3
    assert finding_for(compute, compute.gradient(state, 1), state).unverifiable


class Pooling(nn.Module):
    """A regression with a softmax in an earlier layer."""

    def __init__(self, pool):
        super().__init__()
        self.scores = nn.Linear(4, 2)
        self.values = nn.Parameter(torch.randn(2))
        self.offset = nn.Parameter(torch.zeros(()))
        self.pool = pool

    def forward(self, x):
        return self.pool(self.scores(x), self.values) + self.offset


POOLS = {
    "a product": lambda scores, values: scores.softmax(1) @ values,
    "a weighted sum": lambda scores, values: (scores.softmax(1) * values).sum(1),
    "log_softmax": lambda scores, values: (scores.log_softmax(1) + 1) @ values,
    "logsumexp": lambda scores, values: (scores[:, 0] - scores.logsumexp(1) + 1) * values[0],
}


@pytest.mark.parametrize("offset", [0.005, 0.03])
@pytest.mark.parametrize("pool", POOLS)
def test_a_softmax_of_an_earlier_layer_does_not_widen_the_tolerance_of_a_small_loss(pool, offset):
    """The crafted weights saturate the softmax, and amplify its rounding error 10,000 times."""
    torch.manual_seed(0)
    columns = {"x": torch.randn(2 * ROWS, 4), "y": 0.01 * torch.randn(2 * ROWS)}
    order = order_for(
        Pooling(POOLS[pool]), lambda model, batch: functional.mse_loss(model(batch["x"]), batch["y"]), columns
    )
    compute = Computation(order, CPU)
    state = compute.first | {
        "w.scores.weight": torch.zeros(2, 4),
        "w.scores.bias": torch.tensor([0.0, -14.0]),
        "w.values": torch.tensor([-1e4, 0.0]),
        "w.offset": torch.tensor(1e4 + offset),
    }
    assert loss_of(compute, state) < 3e-3
    assert fit_allowance(lambda: loss_of(compute, state)) <= UNAMPLIFIED_ALLOWANCE


@pytest.mark.parametrize(
    "loss",
    [
        lambda logits, x: functional.cross_entropy(logits, x),
        lambda logits, x: -(logits.softmax(1).log() * functional.one_hot(x, CLASSES)).sum(1).mean(),
        lambda logits, x: (logits.softmax(1) - functional.one_hot(x, CLASSES)).square().sum(1).mean(),
    ],
    ids=["cross entropy", "one-hot labels", "Brier score"],
)
def test_the_softmax_of_the_loss_widens_the_tolerance_also_after_an_earlier_one(loss):
    def attended_loss(model, batch):
        features = model.features(batch["x"])
        return loss(model.head((features @ features.T / 100).softmax(1) @ features), batch["x"])

    torch.manual_seed(0)
    compute = Computation(order_for(Labeller(39), attended_loss, {"x": torch.arange(2 * ROWS)}), CPU)
    assert fit_allowance(lambda: loss_of(compute)) > 1


@pytest.mark.parametrize("weight", [5e3, 1e4, 2e4])
def test_a_last_layer_that_turns_the_other_gradients_into_rounding_does_not_excuse_the_backward_pass(weight):
    torch.manual_seed(0)
    module = nn.Sequential(nn.Linear(16, 64), nn.Tanh(), nn.Linear(64, 64), nn.Tanh(), nn.Linear(64, 10))
    columns = {"x": torch.randn(2 * ROWS, 16), "y": torch.randint(10, (2 * ROWS,))}
    compute = Computation(
        order_for(module, lambda model, batch: functional.cross_entropy(model(batch["x"]), batch["y"]), columns), CPU
    )
    state = compute.first | {"w.4.weight": torch.full((10, 64), weight)}
    gradient = compute.gradient(state, 0)
    forgery = {name: value if name.startswith("g.4") else torch.zeros_like(value) for name, value in gradient.items()}
    assert finding_for(compute, forgery, state).unverifiable


JUMP = 3
DRAWN = 5, 6, 7, 8
FALSE_STEPS = {
    "a tiny gradient": lambda state: {
        "w.0.weight": 1e-6 * state["w.0.weight"],
        "w.1.weight": 1e-6 * state["w.1.weight"],
    },
    "a huge rounding error": lambda state: {"w.1.weight": state["w.1.weight"] + 1e6},
    "a loss of 1e-11": lambda state: {"w.1.weight": 9 * state["w.1.weight"]},
    "a loss of 1e-11 and a huge rounding error": lambda state: {"w.1.weight": 9 * state["w.1.weight"] + 1e6},
    "a loss of 3e-4 and a huge rounding error": lambda state: {"w.1.weight": 3.6 * state["w.1.weight"] + 1e6},
    "a loss of 3e-4 and a large error of the sums": lambda state: {"w.1.weight": 3.6 * state["w.1.weight"] + 1e3},
}
"""Each changes a classifier that already labels all its examples correctly, with a logit of 3.4."""


class Resting(Cheating):
    """Computes one gradient after its false step, and reveals a multiple of it for all later steps."""

    def __init__(self, checked, false_step, factor):
        def spoil(step, before, after):
            if step == JUMP:
                self.state_after_jump = {**after, **false_step(after)}
            return self.state_after_jump if step == JUMP else after

        super().__init__(checked, spoil)
        self._factor = factor

    def attempt(self, state, step, edges=None):
        if step <= JUMP:
            return super().attempt(state, step, edges)
        stale = super().attempt(self.state_after_jump, JUMP)
        return StepGradient(stale.metrics, {name: self._factor * value for name, value in stale.tensors.items()})


def verdict_after(false_step, factor, *, refuses_dead_steps=False):
    """Return the verdict on a worker that rests after a false step."""
    classes = 8 * ROWS
    module = nn.Sequential(nn.Embedding.from_pretrained(torch.eye(classes), freeze=False), nn.Linear(classes, classes))
    module[1].weight.data = 3.4 * torch.eye(classes)
    module[1].bias.data.zero_()
    checked = order_for(
        module,
        lambda model, batch: functional.cross_entropy(model(batch["x"]), batch["x"]),
        {"x": torch.arange(classes)},
        optimizer="sgd",
        stop_on_dead_gradient=refuses_dead_steps,
    )
    worker = Resting(checked, false_step, factor)
    trainer, outcome = train(worker, stops=False)
    juror_work = judge_claim(Computation(checked, CPU), claim_of(worker, outcome), DRAWN, seed=1)
    return drive(juror_work, shown_by(trainer)).verdict


@pytest.mark.parametrize("factor", [0, 1], ids=["zeros", "a stale gradient"])
@pytest.mark.parametrize("false_step", FALSE_STEPS)
def test_one_false_step_does_not_make_the_later_steps_free(false_step, factor):
    assert verdict_after(FALSE_STEPS[false_step], factor) in (Verdict.FALSE, Verdict.UNCLEAR)


def test_a_false_step_to_a_gradient_of_exactly_zero_leads_to_dead_steps():
    verdict = verdict_after(lambda state: {"w.1.weight": 100 * state["w.1.weight"]}, 0, refuses_dead_steps=True)
    assert verdict is Verdict.FALSE


def test_steps_prove_nothing_while_every_batch_has_a_loss_near_a_millionth():
    """A limit in docs/internals/verification.md: the gradients of two honest machines differ as much."""
    assert verdict_after(lambda state: {"w.1.weight": 5.3 * state["w.1.weight"]}, 1) is Verdict.RIGHT

"""Ordinary batches do not end a job as dead steps, and a job that does end is told the true cause."""

import json

import pytest
import torch
from msgspec import UNSET
from torch import nn
from torch.nn import functional

from cyxnode.executor.program.document import decode_document
from cyxnode.executor.training.work import TrainingWork
from cyxnode.prepare.jobs.gradient_reference import has_margin_loss
from cyxnode.prepare.jobs.job import Job, prepare
from cyxnode.prepare.jobs.recipe import Recipe
from cyxnode.prepare.jobs.resolving import spec_of
from cyxnode.prepare.request import prepare_request
from cyxnode.prepare.spec import TrainSpec
from cyxnode.protocol.order import encode_order
from cyxnode.protocol.ports.compute import Order
from support.training.training_orders import CPU

pytestmark = pytest.mark.slow


def train(request):
    """Return the outcome of a request on a real worker's code, and the warnings in its progress reports."""
    work = TrainingWork(Order(encode_order(request.order), request.blobs), CPU).work()
    warnings = set()
    while True:
        try:
            report = next(work)
        except StopIteration as stop:
            return stop.value, warnings - {""}
        warnings.add(report.warning if report else "")


def triplet_job(**settings):
    torch.manual_seed(0)
    centres = torch.randn(8, 12)
    classes = torch.randint(8, (640,))
    other_classes = (classes + torch.randint(1, 8, (640,))) % 8
    columns = {"anchor": classes, "same": classes, "other": other_classes}
    data = {name: centres[indices] + 0.6 * torch.randn(640, 12) for name, indices in columns.items()}

    def loss(module, batch):
        return functional.triplet_margin_loss(*(module(batch[name]) for name in columns))

    model = nn.Sequential(nn.Linear(12, 32), nn.ReLU(), nn.Linear(32, 8))
    return Job(model=model, data=data, loss=loss, batch_size=16, validation=0, recipe=Recipe(epochs=10, **settings))


class BagOfWords(nn.Module):
    def __init__(self):
        super().__init__()
        self.embedding = nn.Embedding(2_000, 16, padding_idx=0)
        self.head = nn.Linear(16, 2)

    def forward(self, tokens):
        return self.head(self.embedding(tokens).mean(1))


def texts_job(**settings):
    """Return a job whose texts have 200 words, except for the 21st, which has two."""
    torch.manual_seed(0)
    tokens = torch.randint(1, 2_000, (40, 200))
    tokens[20, 2:] = 0
    loader = torch.utils.data.DataLoader(torch.utils.data.TensorDataset(tokens, torch.randint(2, (40,))))
    return Job(model=BagOfWords(), data=loader, validation=0, recipe=Recipe(**settings))


def dying_job(**settings):
    """Return a job whose learning rate kills the ReLUs, so that only the last bias has a gradient."""
    torch.manual_seed(0)
    model = nn.Sequential(nn.Linear(20, 8), nn.ReLU(), nn.Linear(8, 8), nn.ReLU(), nn.Linear(8, 2))
    recipe = Recipe(epochs=8, learning_rate=1.0, **settings)
    data = torch.randn(256, 20), torch.randint(2, (256,))
    return Job(model=model, data=data, batch_size=32, validation=0, recipe=recipe)


@pytest.mark.parametrize(
    ("make_job", "cause"), [(triplet_job, "already fits its batch"), (texts_job, "the batch of step 20 uses under")]
)
def test_batches_that_differ_end_a_job_only_if_its_user_asks_for_that(make_job, cause):
    request = prepare_request(make_job())
    outcome, warnings = train(request)
    assert (outcome.units, outcome.fault, warnings) == (request.units, False, set())
    strict_request = prepare_request(make_job(stop_on_dead_gradient=True))
    outcome, _ = train(strict_request.allowing_dead_steps())
    assert outcome.fault and cause in outcome.ended and "learning rate" not in outcome.ended


def test_the_reference_counts_the_weights_that_every_batch_trains():
    assert prepare(texts_job()).order.reference_entries in range(30, 35)  # The head has 34 weights.


def test_a_dead_model_ends_its_job_on_a_market_and_only_warns_elsewhere():
    request = prepare_request(dying_job())
    outcome, warnings = train(request)
    assert outcome.fault and "hardly learns: lower the learning rate" in outcome.ended and not warnings
    outcome, [warning] = train(request.allowing_dead_steps())
    assert (outcome.units, outcome.fault) == (request.units, False)
    assert "10 steps in a row have had almost no gradient, so the model hardly learns" in warning


@pytest.mark.parametrize(
    ("loss", "is_margin_loss"),
    [
        (lambda scores, labels: functional.multi_margin_loss(scores, labels), True),
        (lambda scores, labels: (1 - (2 * labels - 1) * scores[:, 0]).clamp(min=0).pow(2).mean(), True),
        (lambda scores, labels: functional.relu(scores[:, 0] - scores[:, 1] + 1).sum() / len(labels), True),
        (lambda scores, labels: functional.cross_entropy(scores, labels), False),
        (lambda scores, labels: functional.mse_loss(scores.relu()[:, 0], labels.float()), False),
        (lambda scores, labels: functional.multi_margin_loss(scores, labels) + scores.pow(2).mean(), False),
    ],
)
def test_only_a_loss_that_is_flat_for_easy_batches_is_a_margin_loss(loss, is_margin_loss):
    job = dying_job()
    job = Job(model=job.model, data=job.data, loss=lambda module, batch: loss(module(batch["x"]), batch["y"]))
    assert has_margin_loss(decode_document(prepare(job).captured.document)) == is_margin_loss


def test_the_default_stays_one_when_a_program_passes_it_on():
    default = Recipe().stop_on_dead_gradient
    assert TrainSpec.from_keywords({"stop_on_dead_gradient": default})[0] == TrainSpec()
    assert not prepare_request(dying_job(stop_on_dead_gradient=json.loads(json.dumps(default)))).stops_on_dead_step


def test_a_rerun_insists_on_the_rule_only_if_its_run_did():
    assert Recipe().stop_on_dead_gradient and spec_of(dying_job()).stop_on_dead_gradient is UNSET
    assert spec_of(dying_job(stop_on_dead_gradient=True)).stop_on_dead_gradient is True

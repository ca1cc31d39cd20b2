"""The buyer computes only a few rows of a batch that is meant for a GPU, and gets the same graph."""

import pytest
import torch
from torch import nn

from cyxnode.executor.program.document import decode_document
from cyxnode.prepare.capture import large_batches
from cyxnode.prepare.capture.capture import capture
from cyxnode.prepare.capture.placeholders import has_values
from cyxnode.prepare.jobs import verifiability
from cyxnode.prepare.jobs.job import Job, prepare
from cyxnode.prepare.jobs.recipe import Recipe
from cyxnode.protocol.errors import LocalError

BATCH = {"x": torch.randn(64, 8, generator=torch.Generator().manual_seed(0))}
ROW_FLOP = 6 * 2 * 8 * 8


@pytest.fixture
def model(monkeypatch):
    monkeypatch.setattr(large_batches, "LOCAL_STEP_MAX_FLOP", 8 * ROW_FLOP)
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(8, 8), nn.BatchNorm1d(8), nn.Linear(8, 8))


@pytest.mark.parametrize(("needs_comparison", "computed_rows"), [(True, {"8"}), (False, set())])
def test_few_rows_are_computed(model, capsys, needs_comparison, computed_rows):
    def loss(module, batch):
        if has_values(batch["x"]):
            print(len(batch["x"]))  # capture would undo an entry in a list
        return module(batch["x"]).sin().mean()

    result = large_batches.capture_cheaply(model, loss, BATCH, needs_comparison=needs_comparison)
    assert set(capsys.readouterr().out.split()) == computed_rows
    expected = capture(model, loss, BATCH)
    assert decode_document(result.document).graphs == decode_document(expected.document).graphs
    if needs_comparison:
        assert result.document == expected.document and decode_document(result.document).still


def test_a_loss_with_a_fixed_batch_size_is_captured_as_usual(model):
    def loss(module, batch):
        return module(batch["x"]).view(64, 8).sin().mean()

    assert large_batches.capture_cheaply(model, loss, BATCH).document == capture(model, loss, BATCH).document


def test_what_a_trace_loses_is_still_found(model):
    model[0].weight.register_hook(lambda gradient: -gradient)
    with pytest.raises(LocalError, match=r"gradient of 0\.weight"):
        large_batches.capture_cheaply(model, lambda module, batch: module(batch["x"]).sin().mean(), BATCH)


def test_a_large_bf16_step_is_left_to_the_workers_trial(monkeypatch):
    monkeypatch.setattr(verifiability, "Computation", None)
    model = nn.Sequential(nn.Linear(8, 512), nn.Linear(512, 512), nn.Linear(512, 8))
    x = BATCH["x"].repeat(128, 1)
    recipe = Recipe(precision="bf16", accumulation=128, epochs=1)
    job = Job(model=model, data=(x, x), loss="mse", batch_size=64, validation=0, recipe=recipe)
    assert prepare(job).order.steps == 1

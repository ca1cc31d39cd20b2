"""Common ways to write a loss and its data are accepted, or refused with a fix."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
import torch
from torch import Tensor, nn
from torch.nn import functional

from cyxnode.prepare.jobs.fitting import build_step, tensors_of
from cyxnode.prepare.readers.load import load
from cyxnode.protocol.errors import LocalError

X = np.random.default_rng(0).random((40, 4))
NUMBERS = X.sum(1)
CLASSES = np.arange(40) % 3
YES = np.arange(40) % 2


def step_of(outputs: int, data: Any, loss: Any = None, metrics: Any = None, model: nn.Module | None = None) -> Any:
    """The first loss, metrics, and the columns."""
    torch.manual_seed(0)
    model = model or nn.Sequential(nn.Linear(4, outputs))
    found = build_step(model, loss, metrics, load(data), None)
    batch = tensors_of(found.train, slice(None))
    step_output = found.step(model, batch)
    return float((step_output if isinstance(step_output, Tensor) else step_output["loss"]).detach()), step_output, batch


def squared(output: Tensor, target: Tensor) -> Tensor:
    return (output - target).square().mean()


def squeezed(output: Tensor, target: Tensor) -> Tensor:
    return (output[:, 0] - target).square().mean()


def step_loss(module: nn.Module, batch: dict[str, Tensor]) -> Tensor:
    return squeezed(module(batch["x"]), batch["y"])


def unpacked(module: nn.Module, batch: Any) -> Tensor:
    x, y = batch
    assert (len(batch), batch[1] is y, {**batch}["x"] is x, dict(batch)) == (2, True, True, {"x": x, "y": y})
    return squeezed(module(x), y)


@pytest.mark.parametrize("own", [squared, squeezed, step_loss, unpacked])
def test_a_custom_loss_gets_targets_in_the_outputs_shape(own: Callable[..., Tensor]) -> None:
    assert step_of(1, (X, NUMBERS), own)[0] == pytest.approx(step_of(1, (X, NUMBERS), "mse")[0])


@pytest.mark.parametrize("own", [squared, squeezed])
def test_integer_targets_are_regression_values_for_a_single_output(own: Callable[..., Tensor]) -> None:
    whole = X, (10 * NUMBERS).astype(int)
    assert step_of(1, whole, own)[0] == pytest.approx(step_of(1, whole, "mse")[0])


def test_a_custom_classification_loss_gets_class_indices() -> None:
    def focal(output: Tensor, target: Tensor) -> Tensor:
        each = functional.cross_entropy(output, target, reduction="none")
        return ((1 - torch.exp(-each)) ** 2 * each).mean()

    loss, step_output, batch = step_of(3, (X, CLASSES), focal)
    assert loss > 0 and "accuracy" in step_output and batch["y"].dtype == torch.int64


def test_an_output_of_transformers_is_its_logits() -> None:
    class Wrapped(nn.Linear):
        def forward(self, x: Tensor) -> Any:
            return SimpleNamespace(logits=super().forward(x), hidden_states=None)

    torch.manual_seed(0)
    loss, step_output, _ = step_of(3, (X, CLASSES), model=Wrapped(4, 3))
    assert loss == pytest.approx(step_of(3, (X, CLASSES))[0]) and "accuracy" in step_output


@pytest.mark.parametrize("loss", [nn.BCEWithLogitsLoss(), functional.binary_cross_entropy_with_logits])
def test_binary_classification_reports_accuracy(loss: Any) -> None:
    _, step_output, batch = step_of(1, (X, YES), loss)
    assert 0 <= step_output["accuracy"] <= 1 and batch["y"].shape == (40, 1)
    assert "accuracy" in step_of(1, (X, YES), loss, "accuracy")[1]


@pytest.mark.parametrize(
    "data",
    [[X, CLASSES], {"x": X, "y": CLASSES}, (X, CLASSES.astype(float)), (torch.tensor(X), torch.tensor(CLASSES))],
    ids=["list", "dict", "classes as numbers", "float64 tensors"],
)
def test_examples_and_targets_come_in_many_forms(data: Any) -> None:
    assert step_of(3, data)[0] == pytest.approx(step_of(3, (X, CLASSES))[0])


def misshapen(output: Tensor, target: Tensor) -> Tensor:
    return squeezed(output, target.view(3, 5))


WORDS = np.arange(240).reshape(40, 6) % 4
PICTURES = np.zeros((40, 8, 8, 3), np.uint8)


@pytest.mark.parametrize(
    ("model", "data", "loss", "message"),
    [
        (
            nn.Linear(4, 1),
            (X, YES),
            None,
            r"loss: is not given, and targets of 0 and 1 may be binary.*with_logits, or 'mse'",
        ),
        (nn.Linear(4, 1), (X, NUMBERS), nn.MSELoss, r"loss: is a class \(fix: give an instance: MSELoss\(\)\)"),
        (nn.Linear(4, 1), X, None, r"data: has no targets \(fix: give \(x, y\)"),
        (nn.Linear(4, 1), (X, X, NUMBERS, NUMBERS), "mse", r"data: has 4 parts.*give \(x, y\)"),
        (nn.Linear(4, 1).double(), (X, NUMBERS), None, r"weights of float64.*model\.float\(\)"),
        (
            nn.Sequential(nn.Linear(4, 8), nn.Linear(9, 1)),
            (X, NUMBERS),
            None,
            r"in layer 1, Linear.* match its input size",
        ),
        (nn.Conv2d(3, 1, 3), (PICTURES, YES), "mse", r"channel dimension first: x\.transpose\(0, 3, 1, 2\)"),
        (nn.Embedding(4, 1), (np.full((40, 1), 5), NUMBERS), "mse", r"indices up to 5.*num_embeddings"),
        (
            nn.Embedding(9, 5),
            (WORDS, WORDS),
            None,
            r"the model outputs \[6, 5\], and the class dimension must come first .*movedim\(-1, 1\)",
        ),
        (nn.Linear(4, 1), (X, NUMBERS), misshapen, r"test_fitting\.py:\d+: RuntimeError.*it gets output \[8, 1\]"),
    ],
    ids=[
        *("yes or no", "class of a loss", "no targets", "four parts", "float64", "layers", "colours last", "embedding"),
        *("classes last", "mistake in a loss"),
    ],
)
def test_a_mismatch_of_model_loss_and_data_is_refused_with_a_fix(
    model: nn.Module, data: Any, loss: Any, message: str
) -> None:
    with pytest.raises(LocalError, match=message):
        step_of(0, data, loss, model=model)

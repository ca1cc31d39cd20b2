"""Code that cannot be captured is refused with its source line and a fix."""

from __future__ import annotations

import os
import random
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from torch import Tensor, nn
from torch.nn.functional import cross_entropy

from cyxnode.prepare.capture.capture import capture
from cyxnode.protocol.errors import LocalError

Batch = dict[str, Tensor]
BATCH = {"x": torch.linspace(-1, 1, 24).reshape(4, 6), "y": torch.tensor([0, 2, 1, 2])}
PAIR = BATCH["x"], BATCH["y"]


def at(text: str) -> str:
    """Return file:line for the first occurrence of `text` in this file."""
    lines = Path(__file__).read_text().splitlines()
    number = next(number for number, line in enumerate(lines, start=1) if text in line)
    return f"{os.path.relpath(__file__)}:{number}"


class Round(torch.autograd.Function):
    @staticmethod
    def forward(ctx: Any, x: Tensor) -> Tensor:
        return x.round()

    @staticmethod
    def backward(ctx: Any, gradient: Tensor) -> Tensor:
        return gradient


def rounds(module: nn.Module, batch: Batch) -> Tensor:
    return cross_entropy(Round.apply(3 * module(batch["x"])), batch["y"])


def selects(module: nn.Module, batch: Batch) -> Tensor:
    chosen = batch["y"] > 0
    output = module(batch["x"])[chosen]
    return cross_entropy(output, batch["y"][chosen])


def searches(module: nn.Module, batch: Batch) -> Tensor:
    return module(batch["x"])[torch.nonzero(batch["y"])].mean()


def branches(module: nn.Module, batch: Batch) -> Tensor:
    output = module(batch["x"])
    if output.mean() > 0:
        output = 2 * output
    return cross_entropy(output, batch["y"])


def rolls_dice(module: nn.Module, batch: Batch) -> Tensor:
    output = module(batch["x"])
    if random.random() < 0.5:
        output = 2 * output
    return cross_entropy(output, batch["y"])


def rolls_dice_of_numpy(module: nn.Module, batch: Batch) -> Tensor:
    noise = float(np.random.normal())
    return cross_entropy(module(batch["x"]) + noise, batch["y"])


def leaves_torch(module: nn.Module, batch: Batch) -> Tensor:
    weights = np.exp(module(batch["x"]).detach().numpy())
    return (torch.from_numpy(weights) * module(batch["x"])).mean()


def decomposes(module: nn.Module, batch: Batch) -> Tensor:
    return torch.linalg.svdvals(module(batch["x"])).sum()


def halves(module: nn.Module, batch: Batch) -> Tensor:
    with torch.autocast("cuda"):
        halved = module(batch["x"])
    return cross_entropy(halved.float(), batch["y"])


def clamps(module: nn.Module, batch: Batch) -> Tensor:
    with torch.no_grad():
        module.weight.clamp_(-0.1, 0.1)
    return cross_entropy(module(batch["x"]), batch["y"])


def doubles_gradients(module: nn.Module, batch: Batch) -> Tensor:
    output = module(batch["x"])
    output.register_hook(lambda gradient: 2 * gradient)
    return cross_entropy(output, batch["y"])


def misnames(module: nn.Module, batch: Batch) -> Tensor:
    return module(batch["X"]).mean()


MASK = "use a mask: torch.where, weights of 0, or ignore_index in the loss"
DICE = "uses the random number generator of Python or numpy, which nodes cannot reproduce"
TORCH_DICE = "use torch.rand and related functions, or disable this in the module's settings"
SAME = "has data-dependent control flow, but the captured graph must be the same for every batch"
SAYS = "correct the step: it gets x [4, 6], y [4]"
REFUSED: dict[Callable[..., Any], tuple[str, str, str]] = {
    rounds: (
        "class Round",
        "Round has a custom backward, but the captured graph keeps only the forward",
        "write f(x) as x + (f(x) - x).detach(), or with torch functions",
    ),
    selects: ("[chosen]", "selects by value, so the output shape is data-dependent", MASK),
    searches: (
        "nonzero(",
        "nodes do not support the operator nonzero",
        "use a mask of zeros and ones instead of selecting",
    ),
    branches: ("if output.mean()", SAME, "use torch.where(condition, a, b), or sizes that do not depend on values"),
    rolls_dice: ("if random.random()", DICE, TORCH_DICE),
    rolls_dice_of_numpy: ("np.random.normal()", DICE, TORCH_DICE),
    leaves_torch: (".numpy()", "converts a tensor to Python or numpy values", "compute with torch functions"),
    decomposes: (
        "svdvals(",
        "nodes do not support the operator linalg_svdvals",
        "write it with other PyTorch functions",
    ),
    halves: (
        "with torch.autocast",
        "uses torch.autocast with float16, and nodes offer only bfloat16",
        "pass dtype=torch.bfloat16, which needs no GradScaler",
    ),
    clamps: (
        "weight.clamp_(",
        "modifies the trainable weight in place",
        "modify a value computed from the weight, not the weight itself; in a library's model, disable that option",
    ),
    misnames: ('batch["X"]', "KeyError: 'X'", SAYS),
}


@pytest.mark.slow
@pytest.mark.parametrize("loss", REFUSED, ids=lambda loss: loss.__name__)
def test_a_step_is_refused_with_its_line(loss: Callable[..., Any]) -> None:
    text, message, fix = REFUSED[loss]
    with pytest.raises(LocalError) as caught:
        capture(nn.Linear(6, 3), loss, BATCH)
    assert str(caught.value) == f"{at(text)}: {message} (fix: {fix})"


@pytest.mark.parametrize(
    ("loss", "text"),
    [
        (
            doubles_gradients,
            "module: the gradient of weight differs by 50.0% between the captured graph and your own code (fix: "
            "look for gradient hooks and remove them)",
        ),
        (
            lambda module, batch: cross_entropy(module(batch["x"]), batch["y"], reduction="none"),
            "loss: returns float32 of shape [4], not a float32 scalar (fix: return the mean over the batch)",
        ),
        (
            lambda module, batch: module(batch["x"]).mean() / 0,
            "loss: is inf for the first batch (fix: look for a division by zero)",
        ),
        (
            lambda module, batch: module(batch["x"]).detach().mean(),
            "loss: has no gradient (fix: let it depend on weights with requires_grad, outside of torch.no_grad)",
        ),
        (
            lambda module, batch: [module(batch["x"]).mean()],
            "loss: returns a list (fix: return the loss, or {'loss': …, 'accuracy': …})",
        ),
        (
            lambda module, batch: {"loss": module(batch["x"]).mean(), "accuracy": 0.5},
            "loss: returns accuracy as a Python number (fix: remove .item(): metrics must be tensors)",
        ),
    ],
)
def test_an_invalid_loss_value_is_refused(loss: Callable[..., Any], text: str) -> None:
    module = nn.Linear(6, 3)
    nn.init.ones_(module.weight)
    nn.init.ones_(module.bias)
    with pytest.raises(LocalError) as caught:
        capture(module, loss, BATCH)
    assert str(caught.value) == text


class Remembers(nn.Module):
    """Keeps state outside its state dict."""

    def __init__(self) -> None:
        super().__init__()
        self.line = nn.Linear(6, 3)
        self.last = torch.zeros(3)

    def forward(self, x: Tensor) -> Tensor:
        output = self.line(x) + self.last
        self.last = output.mean(0).detach()
        return output


@pytest.mark.parametrize(
    ("module", "batch", "text"),
    [
        (
            nn.Linear(6, 3).bfloat16(),
            PAIR,
            "module.weight: is trained in bfloat16, and nodes train in float32 (fix: call module.float(), or "
            "requires_grad_(False) on frozen weights)",
        ),
        (
            nn.Linear(6, 3, device="meta"),
            PAIR,
            "module.weight: is on the meta device (fix: load its weights, or build it with cyxnode.from_hub)",
        ),
        (nn.LazyLinear(3), PAIR, "module.weight: has no shape yet (fix: run the module on one batch first)"),
        (
            nn.Sequential(nn.ReLU(), nn.Linear(7, 3)),
            PAIR,
            f"module.1 (Linear): RuntimeError: mat1 and mat2 shapes cannot be multiplied (4x6 and 7x3) (fix: {SAYS})",
        ),
        (
            Remembers(),
            PAIR,
            "module.last: changes from step to step, but is neither a parameter nor a buffer (fix: register it with "
            "register_buffer, as a tensor that the step updates in place)",
        ),
        (
            nn.Linear(6, 3),
            (PAIR[0], PAIR[1][:3]),
            "batch: its columns have different numbers of rows: x [4, 6], y [3] (fix: give every column one row for "
            "each example)",
        ),
        (nn.Linear(6, 3), (PAIR[0], [0, 1, 2, 1]), "batch: y is a list (fix: make it a tensor)"),
        (
            nn.Linear(6, 3),
            PAIR[0],
            "batch: is neither a pair nor a dictionary"
            " (fix: give (x, y), or a dictionary of tensors for a loss that takes (module, batch))",
        ),
    ],
    ids=["half", "elsewhere", "lazy", "misfit", "remembers", "rows", "list", "alone"],
)
def test_a_module_or_batch_is_refused(module: nn.Module, batch: Any, text: str) -> None:
    with pytest.raises(LocalError) as caught:
        capture(module, cross_entropy, batch)
    assert str(caught.value) == text


def test_a_refused_module_is_left_unchanged() -> None:
    module = Remembers().eval()
    original_state = module.last
    with pytest.raises(LocalError):
        capture(module, cross_entropy, PAIR)
    assert module.last is original_state and not module.training
    assert all(parameter.grad is None for parameter in module.parameters())

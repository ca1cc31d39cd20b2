"""Traceable replacements of PyTorch functions give the same values and gradients."""

from __future__ import annotations

import pytest
import torch
from torch import Tensor, nn
from torch.nn import functional

from cyxnode.prepare.capture.capture import capture
from cyxnode.prepare.capture.replacing import ctc_loss, gaussian_nll_loss, masked_scatter

FRAMES = torch.tensor([12, 9, 12, 10, 11])
LABELS = torch.tensor([4, 3, 2, 1, 0])


@pytest.mark.parametrize("reduction", ["mean", "sum", "none"])
def test_ctc_loss_and_its_gradient_match_pytorch(reduction: str) -> None:
    torch.manual_seed(3)
    logits = torch.randn(12, 5, 7, requires_grad=True)
    targets = torch.tensor([[1, 1, 2, 6], [3, 3, 3, 0], [5, 4, 0, 0], [2, 0, 0, 0], [0, 0, 0, 0]])
    found, expected = (
        function(logits.log_softmax(-1), targets, FRAMES, LABELS, reduction=reduction)
        for function in (ctc_loss, functional.ctc_loss)
    )
    torch.testing.assert_close(found, expected)
    gradients = [torch.autograd.grad(one.sum(), logits, retain_graph=True)[0] for one in (found, expected)]
    torch.testing.assert_close(*gradients, rtol=1e-4, atol=1e-5)


def test_an_impossible_ctc_alignment_gives_infinity_or_zero() -> None:
    logits = torch.zeros(2, 1, 4).log_softmax(-1)
    targets = torch.tensor([[1, 1, 1]])
    lengths = torch.tensor([2]), torch.tensor([3])
    assert ctc_loss(logits, targets, *lengths) == torch.inf
    assert ctc_loss(logits, targets, *lengths, zero_infinity=True) == 0


def test_a_step_with_ctc_is_captured() -> None:
    def loss(module: nn.Module, batch: dict[str, Tensor]) -> Tensor:
        found = module(batch["x"]).log_softmax(-1).transpose(0, 1)
        return functional.ctc_loss(found, batch["y"], [5, 5, 4], [2, 1, 2])

    batch = {"x": torch.randn(3, 5, 6), "y": torch.randint(1, 4, (3, 2))}
    assert capture(nn.Linear(6, 4), loss, batch).document


@pytest.mark.parametrize("spread", [(4, 3), (4, 1), (4,), ()], ids=str)
def test_gaussian_nll_loss_matches_pytorch(spread: tuple[int, ...]) -> None:
    output = torch.randn(4, 3)
    target = torch.randn(4, 3)
    var = torch.rand(spread).requires_grad_()
    var.data.view(-1)[0] = 1e-9
    variance = var if spread else 0.5
    found, expected = (
        function(output, target, variance, full=True) for function in (gaussian_nll_loss, functional.gaussian_nll_loss)
    )
    torch.testing.assert_close(found, expected)
    if spread:
        torch.testing.assert_close(*(torch.autograd.grad(one, var)[0] for one in (found, expected)))


class Student(nn.Module):
    """A student that updates its teacher's weights in each step."""

    def __init__(self, *, by_data: bool) -> None:
        super().__init__()
        self.by_data = by_data
        self.own, self.teacher = (nn.Sequential(nn.Linear(6, 4), nn.BatchNorm1d(4)) for _ in range(2))
        self.teacher.requires_grad_(False)

    def forward(self, x: Tensor) -> Tensor:
        with torch.no_grad():
            for mine, old in zip(self.own.parameters(), self.teacher.parameters(), strict=True):
                if self.by_data:
                    old.data = 0.9 * old.data + 0.1 * mine.data
                else:
                    old.mul_(0.9).add_(mine, alpha=0.1)
            target = self.teacher(x)
        return functional.mse_loss(self.own(x), target)


@pytest.mark.parametrize("by_data", [False, True])
def test_a_teacher_update_is_captured_without_changing_the_module(by_data: bool) -> None:
    module = Student(by_data=by_data)
    before = {name: value.clone() for name, value in module.state_dict().items()}
    found = capture(module, lambda module, batch: module(batch["x"]), {"x": torch.randn(5, 6)})
    assert "teacher.0.weight" in found.tensors
    assert all(torch.equal(value, before[name]) for name, value in module.state_dict().items())


@pytest.mark.parametrize("mask_shape", [(3, 5, 4), (3, 5, 1), (5, 1), (4,), ()])
@pytest.mark.parametrize("share", [0, 0.5, 1])
def test_masked_scatter_has_the_values_and_gradients_of_pytorch(mask_shape, share):
    target = torch.randn(3, 5, 4, requires_grad=True)
    source = torch.randn(9, 7, requires_grad=True)
    mask = torch.rand(mask_shape) < share
    results = []
    for function in (masked_scatter, torch.masked_scatter):
        output = function(target, mask, source.T)
        results.append((output, *torch.autograd.grad(output.sin().sum(), (target, source))))
    torch.testing.assert_close(*results, rtol=0, atol=0)


@pytest.mark.parametrize(
    "function",
    [
        lambda x, output: x.masked_scatter(x > 0, output),
        lambda x, output: torch.masked_scatter(x, mask=x[:, :1] > 0, source=output),
        lambda x, output: x.clone().masked_scatter_(x > 0, output),
        lambda x, output: output.to_dense(),
    ],
)
def test_a_step_with_masked_scatter_or_to_dense_is_captured(function):
    def loss(module, batch):
        return function(batch["x"], module(batch["x"])).square().mean()

    assert "weight" in capture(nn.Linear(6, 6), loss, {"x": torch.randn(5, 6)}).tensors

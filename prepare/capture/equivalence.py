"""Checks that two ways to compute a step, such as with and without padding, give the same loss and gradient."""

from __future__ import annotations

from collections.abc import Mapping

import torch
from torch import Tensor, nn

from ..limits import LOCAL_STEP_MAX_FLOP
from .autocast import following_autocast
from .capture import begin_training
from .step import Loss, TrainingStep
from .substitution import traceable
from .untouched import preserve_state

_TOLERANCE = 1e-3  # Relative to the loss, and to the norm of the gradient.
_BF16_TOLERANCE = 0.1
_ROWS_MIN = 2  # Batch normalization and ranking losses need two examples.
Computation = tuple[Loss, Mapping[str, Tensor]]


def train_alike(model: nn.Module, reference: Computation, candidate: Computation) -> bool:
    """Return whether two pairs of a loss and a batch agree, without dropout. The user's code may raise anything.

    Only the first rows of a large batch are computed.
    """
    rows = affordable_rows(model, candidate[1])
    has_bf16 = any(parameter.dtype == torch.bfloat16 for parameter in model.parameters())
    tolerance = _BF16_TOLERANCE if has_bf16 else _TOLERANCE
    expected_loss, expected_gradients = loss_and_gradients(model, reference, rows, has_bf16)
    loss, gradients = loss_and_gradients(model, candidate, rows, has_bf16)
    errors = torch.stack([torch.dist(*pair) for pair in zip(gradients, expected_gradients, strict=True)])
    norms = torch.stack([torch.linalg.vector_norm(gradient) for gradient in expected_gradients])
    is_close = torch.linalg.vector_norm(errors) <= tolerance * torch.linalg.vector_norm(norms)
    return bool(is_close and torch.isclose(loss, expected_loss, rtol=tolerance, atol=1e-6))


def affordable_rows(model: nn.Module, batch: Mapping[str, Tensor]) -> int:
    """Return how many of a batch's examples this machine computes for a check."""
    weights = sum(parameter.numel() for parameter in model.parameters())
    row_size = max(column[0].numel() for column in batch.values())
    return max(_ROWS_MIN, LOCAL_STEP_MAX_FLOP // max(1, 6 * weights * row_size))


def loss_and_gradients(
    model: nn.Module, computation: Computation, rows: int, has_bf16: bool
) -> tuple[Tensor, list[Tensor]]:
    """Return the loss of the first `rows` examples and its gradients, without dropout."""
    loss_function, batch = computation
    step = TrainingStep(model, loss_function, paired=False)
    with traceable(step), following_autocast("bf16" if has_bf16 else None), preserve_state(step), torch.enable_grad():
        begin_training(model)
        for module in model.modules():
            if _has_dropout(module):
                module.training = False
        loss = step.results({name: column[:rows].clone() for name, column in batch.items()})["loss"]
        parameters = [parameter for parameter in model.parameters() if parameter.requires_grad]
        gradients = torch.autograd.grad(loss, parameters, materialize_grads=True)
    return loss.detach().float(), [gradient.to_dense().float() for gradient in gradients]


def _has_dropout(module: nn.Module) -> bool:
    """Return whether a module is a dropout layer or may apply dropout itself, as attention layers do."""
    names = (type(module).__name__, *vars(module), *module._modules)
    return any("drop" in name.lower() or "Attention" in name for name in names)

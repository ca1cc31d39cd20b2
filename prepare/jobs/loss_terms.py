"""Finds out whether a loss sums over its examples, from its gradients on 1, 2 and 4 copies of a batch.

On k copies, the gradient is k * S + R. S comes from the terms that are sums over the examples, and R from the others,
such as means and regularizers. The loss's value would not tell: a small term can have a large gradient.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils._python_dispatch import TorchDispatchMode

from ..capture.equivalence import affordable_rows, loss_and_gradients
from ..capture.step import TrainingStep
from ..capture.untouched import preserve_state
from .class_loss import Step
from .module import on_model_device

_SHARE_MIN = 1e-5  # A term with a smaller share of the gradient cannot be told from rounding.
_BF16_SHARE_MIN = 0.05
_WEIGHT_NOISE = 0.01  # A penalty on the distance from the first weights has no gradient until they move.
_SAMPLE_SIZE = 4_096  # The approximate number of values that are kept of each weight's gradient.


@dataclass(frozen=True, slots=True)
class LossTerms:
    """The kinds of terms that contribute to a loss's gradient."""

    has_sum: bool
    has_others: bool


def loss_terms(model: nn.Module, step: Step, batch: Mapping[str, Tensor]) -> LossTerms:
    """Return the kinds of terms in the step's loss. The user's code may raise anything."""
    has_bf16 = any(weight.dtype == torch.bfloat16 for weight in model.parameters())
    rows = affordable_rows(model, batch)
    draws = list[Tensor]()

    def gradient_on(copies: int) -> Tensor:
        repeated = on_model_device(model, {name: torch.cat([column[:rows]] * copies) for name, column in batch.items()})
        with _RepeatedDraws(draws):
            gradients = loss_and_gradients(model, (step, repeated), copies * rows, has_bf16)[1]
        return torch.cat([part.flatten()[:: part.numel() // _SAMPLE_SIZE | 1].cpu() for part in gradients]).double()

    with preserve_state(TrainingStep(model, step, paired=False)):
        torch.default_generator.manual_seed(0)
        for weight in model.parameters():
            if weight.requires_grad:
                weight.data.add_(torch.randn_like(weight), alpha=_WEIGHT_NOISE)
        once, twice, four_times = map(gradient_on, (1, 2, 4))
    norm_min = (_BF16_SHARE_MIN if has_bf16 else _SHARE_MIN) * once.norm()

    def is_term(estimate: Tensor, second_estimate: Tensor) -> bool:
        """Rounding, or an effect that fades in larger batches, gives two estimates that disagree."""
        return bool(estimate.norm() > norm_min and torch.dist(estimate, second_estimate) < estimate.norm() / 2)

    return LossTerms(is_term(twice - once, (four_times - twice) / 2), is_term(2 * once - twice, 2 * twice - four_times))


class _RepeatedDraws(TorchDispatchMode):
    """Gives each copy of a batch the random numbers in `draws`, to which it adds any further ones."""

    def __init__(self, draws: list[Tensor]) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self._draws = draws
        self._earlier = iter(draws.copy())

    def __torch_dispatch__(self, func: Any, types: Any, args: Sequence[Any] = (), kwargs: Any = None) -> Any:
        result = func(*args, **(kwargs or {}))
        if torch.Tag.nondeterministic_seeded in func.tags and isinstance(result, Tensor) and result.numel():
            if (draw := next(self._earlier, None)) is None:
                self._draws.append(result.clone())
            else:
                result.copy_(draw.repeat([new // old for new, old in zip(result.shape, draw.shape, strict=True)]))
        return result

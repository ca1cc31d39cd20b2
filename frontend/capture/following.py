"""Goes along while a step is traced: notes lines, and answers what has one answer for ever."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from typing import Any

import torch
from torch import Tensor, nn
from torch.fx import traceback as notes
from torch.overrides import TorchFunctionMode

from ...protocol.errors import LocalError
from .autocast import autocast_enabled
from .operator_hints import UNTRACEABLE, hint_for
from .places import parts_of, place_here
from .questions import Answers, Steady
from .replacing import REPLACED
from .step import TrainingStep
from .traced import AUTOCAST, GRAD, LINE

FUNCTION = "function"  # the note with the name of the PyTorch function that the user called


_TRANSFORMS = "torch._functorch.predispatch"  # where `torch.func` and `torch.vmap` begin and end


class AsksForGradients(Exception):
    """A step asks for a gradient, and is traced above autograd, where that has no operations."""


class FollowedStep(TrainingStep):
    """A step each of whose operations is noted with its line. `above` autograd or below it."""

    def __init__(self, step: TrainingStep, answers: Answers, above: bool) -> None:
        super().__init__(step.module, step.loss, step.paired)
        self.above = above
        self._answers = answers

    def forward(self, batch: dict[str, Tensor]) -> dict[str, Tensor]:
        with _Following(self._answers, self.above, self.module):
            return super().forward(batch)


class _Following(TorchFunctionMode):
    def __init__(self, answers: Answers, above: bool, module: nn.Module) -> None:
        super().__init__()
        self._steady = Steady(answers)
        self._above = above
        self._parts = parts_of(module)

    def __torch_function__(
        self, func: Any, types: Sequence[type], args: Sequence[Any] = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        caller = sys._getframe(1)
        if known := self._steady.answer(func, args, (caller.f_code.co_filename, caller.f_lineno)):
            return known[0]
        if func in REPLACED:
            with self:
                return REPLACED[func](*args, **(kwargs or {}))
        line = place_here(self._parts)
        name = getattr(func, "__name__", "")
        # above autograd the graph itself says where it is off, but for inference mode
        grad = not torch.is_inference_mode_enabled() if self._above else torch.is_grad_enabled()
        if name in UNTRACEABLE:
            raise LocalError(f"nodes do not support the operator {name.strip('_')}", field=line, fix=hint_for(name))
        if self._above and (func is torch.autograd.grad or getattr(func, "__module__", "") == _TRANSFORMS):
            raise AsksForGradients
        if func is torch.autograd.grad:
            grad = bool((kwargs or {}).get("create_graph"))
        with notes.annotate({LINE: line, FUNCTION: name, GRAD: grad, AUTOCAST: autocast_enabled()}):
            result = func(*args, **(kwargs or {}))
        self._steady.follow(func, (args, kwargs), result)
        return result

"""Intercepts PyTorch calls during tracing, to record source lines and replay reads of constant tensors."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from typing import Any

import torch
from torch import Tensor, nn
from torch.fx import traceback as fx_traceback
from torch.overrides import TorchFunctionMode

from ...protocol.errors import LocalError
from .autocast import autocast_enabled
from .operator_hints import UNTRACEABLE, hint_for
from .places import caller_location, name_submodules
from .questions import Answers, ConstantTracker
from .replacing import REPLACED
from .step import TrainingStep
from .traced import AUTOCAST, GRAD, LINE

FUNCTION = "function"  # Annotation key: the name of the PyTorch function that the user called.


_TRANSFORMS = "torch._functorch.predispatch"  # where `torch.func` and `torch.vmap` begin and end


class AsksForGradients(Exception):
    """Signals that a step computes gradients itself, so it must be traced again below autograd."""


class AnnotatedStep(TrainingStep):
    """A step that annotates each operation with its source line.

    `above` says whether the step is traced above autograd (pre-dispatch) or below it.
    """

    def __init__(self, step: TrainingStep, answers: Answers, above: bool) -> None:
        super().__init__(step.module, step.loss, step.paired)
        self.above = above
        self._answers = answers

    def forward(self, batch: dict[str, Tensor]) -> dict[str, Tensor]:
        with _AnnotatingMode(self._answers, self.above, self.module):
            return super().forward(batch)


class _AnnotatingMode(TorchFunctionMode):
    def __init__(self, answers: Answers, above: bool, module: nn.Module) -> None:
        super().__init__()
        self._constants = ConstantTracker(answers)
        self._above_autograd = above
        self._submodule_names = name_submodules(module)

    def __torch_function__(
        self, func: Any, types: Sequence[type], args: Sequence[Any] = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        caller = sys._getframe(1)
        if answer := self._constants.answer(func, args, (caller.f_code.co_filename, caller.f_lineno)):
            return answer[0]
        if func in REPLACED:
            with self:
                return REPLACED[func](*args, **(kwargs or {}))
        line = caller_location(self._submodule_names)
        name = getattr(func, "__name__", "")
        # Above autograd, the graph already records `no_grad` regions, but not inference mode.
        grad = not torch.is_inference_mode_enabled() if self._above_autograd else torch.is_grad_enabled()
        if name in UNTRACEABLE:
            raise LocalError(f"nodes do not support the operator {name.strip('_')}", field=line, fix=hint_for(name))
        if self._above_autograd and (func is torch.autograd.grad or getattr(func, "__module__", "") == _TRANSFORMS):
            raise AsksForGradients
        if func is torch.autograd.grad:
            grad = bool((kwargs or {}).get("create_graph"))
        with fx_traceback.annotate({LINE: line, FUNCTION: name, GRAD: grad, AUTOCAST: autocast_enabled()}):
            result = func(*args, **(kwargs or {}))
        self._constants.follow(func, (args, kwargs), result)
        return result

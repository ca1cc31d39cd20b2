"""What Python code asks tensors while it runs: `if mask.all():`, `int(lengths.max())`.

A program is the same for every step, so only questions with one answer for ever can be in it. Those are the ones about
constants, and whether numbers are finite: a training in which they are not ends anyway. The answers come from a step
that was really done; each belongs to the line that asked.
"""

from __future__ import annotations

import sys
from collections import defaultdict, deque
from collections.abc import Mapping, Sequence
from typing import Any

import torch
from torch import Tensor
from torch.overrides import TorchFunctionMode
from torch.utils import _pytree as pytree

from .index_order import call_in_index_order
from .placeholders import has_numbers
from .places import Line

Answers = defaultdict[Line, deque[Any]]
_QUESTIONS = frozenset(
    {
        *(Tensor.__bool__, Tensor.__int__, Tensor.__float__, Tensor.__index__, Tensor.item, Tensor.tolist),
        *(torch.equal, Tensor.equal, torch.allclose, Tensor.allclose),
    }
)
_FINITE = frozenset({torch.isfinite, Tensor.isfinite, torch.isnan, Tensor.isnan, torch.isinf, Tensor.isinf})
_CHANCE = ("rand", "normal", "uniform", "bernoulli", "multinomial", "poisson", "exponential", "dropout")


class AnswerRecorder(TorchFunctionMode):
    """While it is active, answers are kept."""

    def __init__(self) -> None:
        super().__init__()
        self.answers: Answers = defaultdict(deque)

    def __torch_function__(
        self, func: Any, types: Sequence[type], args: Sequence[Any] = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        result = call_in_index_order(func, args, kwargs or {})
        if func in _FINITE and not has_numbers(result):
            return torch.tensor(func in (torch.isfinite, Tensor.isfinite)).expand(result.shape)
        if func in _QUESTIONS:
            frame = sys._getframe(1)
            self.answers[frame.f_code.co_filename, frame.f_lineno].append(result)
        return result


class Steady:
    """Which tensors are the same at every step, and what was answered about them."""

    def __init__(self, answers: Answers) -> None:
        self._answers = {line: deque(found) for line, found in answers.items()}
        self._tensors: dict[int, Tensor] = {}

    def answer(self, func: Any, args: Sequence[Any], line: Line) -> tuple[Any] | None:
        """The answer, if `func` is a question that has one for ever."""
        if func not in _QUESTIONS or not self._answers.get(line):
            return None
        known = self._answers[line].popleft()
        return (known,) if all(id(one) in self._tensors for one in _tensors(args)) else None

    def follow(self, func: Any, args: Any, result: Any) -> None:
        """Learn from a call whether its result is steady."""
        name = str(getattr(func, "__name__", ""))
        steady = all(id(one) in self._tensors for one in _tensors(args)) and not is_random(name)
        for one in _tensors(result):
            if steady or func in _FINITE:
                self._tensors[id(one)] = one
            else:
                self._tensors.pop(id(one), None)
        if not steady and name == "__setitem__":
            self._tensors.pop(id(args[0][0]), None)


def is_random(name: str) -> bool:
    """Whether a PyTorch function of this name draws random numbers."""
    return any(one in name for one in _CHANCE)


def _tensors(values: Any) -> list[Tensor]:
    return [one for one in pytree.tree_leaves(values) if isinstance(one, Tensor)]

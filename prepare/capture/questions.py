"""Records and replays Python's reads of tensor values, such as `if mask.all():` or `int(lengths.max())`.

A captured graph is the same for every step, so a read is allowed only if its result never changes. That holds for
constants, and for finiteness checks, since training stops at non-finite values anyway. The results, called answers, are
recorded per source line in an eager step and replayed during tracing.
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
from .placeholders import has_values
from .places import Line

Answers = defaultdict[Line, deque[Any]]
_VALUE_READS = frozenset(
    {
        *(Tensor.__bool__, Tensor.__int__, Tensor.__float__, Tensor.__index__, Tensor.item, Tensor.tolist),
        *(torch.equal, Tensor.equal, torch.allclose, Tensor.allclose),
    }
)
_FINITENESS_CHECKS = frozenset({torch.isfinite, Tensor.isfinite, torch.isnan, Tensor.isnan, torch.isinf, Tensor.isinf})
_RANDOM_NAME_FRAGMENTS = ("rand", "normal", "uniform", "bernoulli", "multinomial", "poisson", "exponential", "dropout")


class AnswerRecorder(TorchFunctionMode):
    """Records the result of each read of a tensor's value, by source line."""

    def __init__(self) -> None:
        super().__init__()
        self.answers: Answers = defaultdict(deque)

    def __torch_function__(
        self, func: Any, types: Sequence[type], args: Sequence[Any] = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        result = call_in_index_order(func, args, kwargs or {})
        if func in _FINITENESS_CHECKS and not has_values(result):
            return torch.tensor(func in (torch.isfinite, Tensor.isfinite)).expand(result.shape)
        if func in _VALUE_READS:
            frame = sys._getframe(1)
            self.answers[frame.f_code.co_filename, frame.f_lineno].append(result)
        return result


class ConstantTracker:
    """Tracks which tensors are the same in every step, and replays the recorded reads of their values."""

    def __init__(self, answers: Answers) -> None:
        self._answers = {line: deque(results) for line, results in answers.items()}
        self._tensors: dict[int, Tensor] = {}

    def answer(self, func: Any, args: Sequence[Any], line: Line) -> tuple[Any] | None:
        """Return the recorded result as a 1-tuple if `func` reads the value of a constant tensor, or else None."""
        if func not in _VALUE_READS or not self._answers.get(line):
            return None
        result = self._answers[line].popleft()
        return (result,) if all(id(tensor) in self._tensors for tensor in _tensors(args)) else None

    def follow(self, func: Any, args: Any, result: Any) -> None:
        """Record whether the result of a call is constant."""
        name = str(getattr(func, "__name__", ""))
        is_constant = all(id(tensor) in self._tensors for tensor in _tensors(args)) and not is_random(name)
        for tensor in _tensors(result):
            if is_constant or func in _FINITENESS_CHECKS:
                self._tensors[id(tensor)] = tensor
            else:
                self._tensors.pop(id(tensor), None)
        if not is_constant and name == "__setitem__":
            self._tensors.pop(id(args[0][0]), None)


def is_random(name: str) -> bool:
    """Return whether a PyTorch function of this name draws random numbers."""
    return any(fragment in name for fragment in _RANDOM_NAME_FRAGMENTS)


def _tensors(values: Any) -> list[Tensor]:
    return [tensor for tensor in pytree.tree_leaves(values) if isinstance(tensor, Tensor)]

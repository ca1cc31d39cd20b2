"""Finds what a loss for classes averages over, by watching its call of `cross_entropy` or `nll_loss`.

That call may be anywhere: in a loss module, a lambda, or a model of transformers. Its mean is over the targets that are
not ignored, so batches must be weighted by their number for several of them to equal one large batch.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import wraps
from inspect import signature
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional
from torch.overrides import TorchFunctionMode, _get_current_function_mode_stack, _pop_mode, _push_mode

from ...executor.program.check import LOSS_ITEMS, METRIC_ITEMS
from ...protocol.errors import LocalError

Step = Callable[[nn.Module, Mapping[str, Tensor]], Mapping[str, Tensor] | Tensor]
ITEMS = "num_items_in_batch"  # under this name a step says itself what its loss is the mean of
_SIGNATURES = {function: signature(function) for function in (functional.cross_entropy, functional.nll_loss)}


@dataclass(frozen=True, slots=True)
class ClassLossCall:
    """The arguments of one call with class numbers as targets."""

    target: Tensor
    weight: Tensor | None
    ignore_index: int
    reduction: str

    def counts(self) -> tuple[Tensor, Tensor]:
        """The number of targets that are not ignored, and the denominator of the mean."""
        counted = self.target != self.ignore_index
        count = counted.sum()
        if self.weight is None:
            return count, count.float()
        return count, (self.weight.detach()[(self.target * counted).flatten()] * counted.flatten()).sum().float()


class ClassLossCalls(TorchFunctionMode):
    """Records such calls while it is open."""

    def __init__(self) -> None:
        super().__init__()
        self.calls: list[ClassLossCall] = []

    def __torch_function__(
        self, func: Any, types: Sequence[type], args: Sequence[Any] = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        is_loss = func is functional.cross_entropy or func is functional.nll_loss
        if is_loss and torch._C._functorch.peek_interpreter_stack() is None:  # under vmap the targets cannot leave
            bound = _SIGNATURES[func].bind(*args, **(kwargs or {}))
            bound.apply_defaults()
            given = bound.arguments
            if not given["target"].is_floating_point():
                self.calls.append(ClassLossCall(*(given[name] for name in ClassLossCall.__slots__)))
        return func(*args, **(kwargs or {}))


@contextmanager
def _watching() -> Iterator[ClassLossCalls]:
    """Below the modes of a capture, which must be called by the user's own lines."""
    watched, above = ClassLossCalls(), _get_current_function_mode_stack()  # type: ignore[no-untyped-call]
    _set_modes([watched, *above])
    try:
        yield watched
    finally:
        _set_modes(above)


def _set_modes(modes: Sequence[TorchFunctionMode]) -> None:
    for _ in _get_current_function_mode_stack():  # type: ignore[no-untyped-call]
        _pop_mode()  # type: ignore[no-untyped-call]
    for mode in modes:
        _push_mode(mode)  # type: ignore[no-untyped-call]


def class_loss_call(attempt: Callable[[], object]) -> ClassLossCall | None:
    """The first such call in `attempt`, even if it fails."""
    with ClassLossCalls() as watched, torch.no_grad(), suppress(Exception):  # capture reports the user's errors
        attempt()
    return next(iter(watched.calls), None)


def counting_items(step: Step, needed: Callable[[ClassLossCall], bool]) -> Step:
    """`step` with counts of its items, if it returns ITEMS, or takes one mean over targets for which that is `needed`.

    A batch without any target then has a loss of 0. PyTorch gives it NaN, and the same gradient.
    """

    @wraps(step, updated=())
    def counted(module: nn.Module, batch: Mapping[str, Tensor]) -> Mapping[str, Tensor] | Tensor:
        with _watching() as watched:
            found = step(module, batch)
        results = {"loss": found} if isinstance(found, Tensor) else found
        if not isinstance(results, Mapping):
            return found
        if ITEMS in results:
            if not isinstance(items := results[ITEMS], Tensor) or items.dim():
                raise LocalError(
                    f"does not return {ITEMS} as a single tensor", field="loss", fix="for example, return mask.sum()"
                )
            counts = dict.fromkeys((LOSS_ITEMS, METRIC_ITEMS), items.detach().float())
            return {**{name: results[name] for name in results if name != ITEMS}, **counts}
        means = [call for call in watched.calls if call.reduction == "mean"]
        if len({(id(call.target), id(call.weight), call.ignore_index) for call in means}) != 1 or not needed(means[0]):
            return found
        count, denominator = means[0].counts()
        some = count != 0
        counts = {LOSS_ITEMS: denominator, METRIC_ITEMS: count.float()}
        return {**{name: _or_zero(some, value) for name, value in results.items()}, **counts}

    return counted


def _or_zero(some: Tensor, value: Any) -> Any:
    single = isinstance(value, Tensor) and not value.dim() and value.is_floating_point()
    return torch.where(some, value, 0.0) if single else value

"""Leaves a user's module as it was, whatever its code does while it is captured.

Tracing leaves traces: counters go up, caches fill with tensors that have no numbers, running means move.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn.parameter import is_lazy

from .placeholders import has_numbers
from .python_state import PythonState

_COPIED_MAX = 1 << 26  # numbers of a tensor outside the module; a larger one is data
_ARRAY_MAX = 1 << 16  # likewise of a numpy array


@contextmanager
def untouched(module: nn.Module) -> Iterator[Callable[[], None]]:
    """Afterwards modes, `PythonState`, buffers, weights, gradients and all generators are as before.

    What it gives brings that about at any time in between, too.
    """
    state = PythonState(module)
    numbers = [(value, value.detach().clone()) for value in _changeable(module, state) if has_numbers(value)]
    arrays = [(one, one.copy()) for one in small_arrays(state)]
    generators = [(one, one.get_state()) for _, one in state.objects.values() if isinstance(one, torch.Generator)]
    gradients = [(parameter, parameter.grad, parameter.requires_grad) for parameter in module.parameters()]
    drawn = torch.get_rng_state(), random.getstate(), np.random.get_state()

    def restore() -> None:
        state.restore()
        with torch.no_grad():
            for value, before in numbers:
                if value.shape != before.shape:  # the observers of quantization resize their buffers
                    value.data = before.clone()
                elif value.layout != torch.strided or not _equal(value, before):
                    value.copy_(before)
        for array, values in arrays:
            if array.tobytes() != values.tobytes():
                array[...] = values
        for generator, position in generators:
            generator.set_state(position)
        for parameter, gradient, trainable in gradients:
            parameter.requires_grad_(trainable).grad = gradient
        torch.set_rng_state(drawn[0])
        random.setstate(drawn[1])
        np.random.set_state(drawn[2])

    try:
        yield restore
    finally:
        restore()


@contextmanager
def attributes_restored(module: nn.Module) -> Iterator[None]:
    """Afterwards every part of the module holds the same objects as before. Their numbers are not looked at."""
    state = PythonState(module)
    try:
        yield
    finally:
        state.restore()


def small_arrays(state: PythonState) -> list[Any]:
    """The numpy arrays that may be state."""
    arrays = (one for _, one in state.objects.values() if isinstance(one, np.ndarray))
    return [one for one in arrays if one.size <= _ARRAY_MAX and one.flags.writeable]


def _equal(one: Tensor, other: Tensor) -> bool:
    return torch.equal(one, other) or torch.allclose(one, other, rtol=0, atol=0, equal_nan=True)


def _changeable(module: nn.Module, state: PythonState) -> Iterator[Tensor]:
    yield from (parameter for parameter in module.parameters() if parameter.requires_grad)
    yield from written(module).values()
    registered = {id(one) for one in (*module.parameters(), *module.buffers())}
    for key, (_, one) in state.objects.items():
        is_other = isinstance(one, Tensor) and not isinstance(one, nn.Parameter) and key not in registered
        if is_other and not is_lazy(one) and not one.is_meta and one.numel() <= _COPIED_MAX:
            yield one


def written(module: nn.Module) -> dict[str, Tensor]:
    """What a step may write to, by name: buffers, and weights of a teacher that follows its student. Other frozen
    weights can be large, and nobody writes to them; a teacher is not much larger than what is trained."""
    parameters = dict(module.named_parameters())
    trained = sum(one.numel() for one in parameters.values() if one.requires_grad)
    frozen = {name: one for name, one in parameters.items() if not one.requires_grad}
    followers = frozen if sum(one.numel() for one in frozen.values()) <= 2 * trained else {}
    return {**dict(module.named_buffers()), **followers}

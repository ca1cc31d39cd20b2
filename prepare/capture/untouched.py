"""Restores a user's module after capture.

Running and tracing a step has side effects: counters increase, caches fill with fake tensors, and running statistics
change.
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

from .placeholders import has_values
from .python_state import PythonState

_COPIED_MAX = 1 << 26  # A tensor outside the module with more elements is treated as data, and not restored.
_ARRAY_MAX = 1 << 16  # The corresponding limit for NumPy arrays.


@contextmanager
def preserve_state(module: nn.Module) -> Iterator[Callable[[], None]]:
    """Restore the module's modes, Python state, buffers, weights, gradients and all random generators on exit.

    Yields a function that performs the same restoration on demand.
    """
    state = PythonState(module)
    saved_tensors = [(value, value.detach().clone()) for value in _changeable(module, state) if has_values(value)]
    arrays = [(array, array.copy()) for array in small_arrays(state)]
    generators = [(item, item.get_state()) for _, item in state.objects.values() if isinstance(item, torch.Generator)]
    gradients = [(parameter, parameter.grad, parameter.requires_grad) for parameter in module.parameters()]
    rng_states = torch.get_rng_state(), random.getstate(), np.random.get_state()

    def restore() -> None:
        state.restore()
        with torch.no_grad():
            for value, before in saved_tensors:
                if value.shape != before.shape:  # the observers of quantization resize their buffers
                    value.data = before.clone()
                elif value.layout != torch.strided or not _equal(value, before):
                    value.copy_(before)
        for array, values in arrays:
            if array.tobytes() != values.tobytes():
                array[...] = values
        for generator, generator_state in generators:
            generator.set_state(generator_state)
        for parameter, gradient, trainable in gradients:
            parameter.requires_grad_(trainable).grad = gradient
        torch.set_rng_state(rng_states[0])
        random.setstate(rng_states[1])
        np.random.set_state(rng_states[2])

    try:
        yield restore
    finally:
        restore()


@contextmanager
def attributes_restored(module: nn.Module) -> Iterator[None]:
    """Restore the attributes of the module and its submodules on exit. Tensor values are not restored."""
    state = PythonState(module)
    try:
        yield
    finally:
        state.restore()


def small_arrays(state: PythonState) -> list[Any]:
    """Return the writable NumPy arrays that are small enough to be state rather than data."""
    arrays = (array for _, array in state.objects.values() if isinstance(array, np.ndarray))
    return [array for array in arrays if array.size <= _ARRAY_MAX and array.flags.writeable]


def _equal(tensor: Tensor, other: Tensor) -> bool:
    return torch.equal(tensor, other) or torch.allclose(tensor, other, rtol=0, atol=0, equal_nan=True)


def _changeable(module: nn.Module, state: PythonState) -> Iterator[Tensor]:
    yield from (parameter for parameter in module.parameters() if parameter.requires_grad)
    yield from mutable_tensors(module).values()
    registered = {id(tensor) for tensor in (*module.parameters(), *module.buffers())}
    for key, (_, tensor) in state.objects.items():
        is_unregistered = isinstance(tensor, Tensor) and not isinstance(tensor, nn.Parameter) and key not in registered
        if is_unregistered and not is_lazy(tensor) and not tensor.is_meta and tensor.numel() <= _COPIED_MAX:
            yield tensor


def mutable_tensors(module: nn.Module) -> dict[str, Tensor]:
    """Return the tensors that a step may modify, by name: buffers, and the weights of a moving-average teacher.

    Frozen weights count as a teacher's only if they are at most twice the size of the trained weights. Larger ones are
    assumed to stay constant.
    """
    parameters = dict(module.named_parameters())
    trained_count = sum(parameter.numel() for parameter in parameters.values() if parameter.requires_grad)
    frozen = {name: parameter for name, parameter in parameters.items() if not parameter.requires_grad}
    teacher_weights = frozen if sum(parameter.numel() for parameter in frozen.values()) <= 2 * trained_count else {}
    return {**dict(module.named_buffers()), **teacher_weights}

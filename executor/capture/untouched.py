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

from .placeholders import has_numbers


@contextmanager
def untouched(module: nn.Module) -> Iterator[Callable[[], None]]:
    """Afterwards modes, attributes, buffers, weights, gradients and all generators are as before.

    What it gives brings that about at any time in between, too.
    """
    restore_attributes = _attribute_restorer(module)
    numbers = [(value, value.detach().clone()) for value in _changeable(module) if has_numbers(value)]
    gradients = [(parameter, parameter.grad) for parameter in module.parameters()]
    drawn = torch.get_rng_state(), random.getstate(), np.random.get_state()

    def restore() -> None:
        restore_attributes()
        with torch.no_grad():
            for value, before in numbers:
                if not torch.equal(value, before):
                    value.copy_(before)
        for parameter, gradient in gradients:
            parameter.grad = gradient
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
    restore = _attribute_restorer(module)
    try:
        yield
    finally:
        restore()


def _attribute_restorer(module: nn.Module) -> Callable[[], None]:
    attributes = [(part.__dict__, dict(part.__dict__)) for part in module.modules()]
    containers = [_contents(value) for _, kept in attributes for value in kept.values()]

    def restore() -> None:
        for table, kept in attributes:
            table.clear()
            table.update(kept)
        for value, contents in filter(None, containers):
            value.clear()
            value.extend(contents) if isinstance(value, list) else value.update(contents)

    return restore


def _contents(value: Any) -> tuple[Any, Any] | None:
    """A container that can change in place, with a copy of what it holds."""
    return (value, value.copy()) if isinstance(value, list | dict | set) else None


def _changeable(module: nn.Module) -> Iterator[Tensor]:
    yield from (parameter for parameter in module.parameters() if parameter.requires_grad)
    yield from written(module).values()
    for part in module.modules():
        yield from (value for value in part.__dict__.values() if isinstance(value, Tensor))


def written(module: nn.Module) -> dict[str, Tensor]:
    """What a step may write to, by name: buffers, and weights of a teacher that follows its student. Other frozen
    weights can be large, and nobody writes to them; a teacher is not much larger than what is trained."""
    parameters = dict(module.named_parameters())
    trained = sum(one.numel() for one in parameters.values() if one.requires_grad)
    frozen = {name: one for name, one in parameters.items() if not one.requires_grad}
    followers = frozen if sum(one.numel() for one in frozen.values()) <= 2 * trained else {}
    return {**dict(module.named_buffers()), **followers}

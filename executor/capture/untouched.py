"""Leaves a user's module as it was, whatever its code does while it is captured.

Tracing leaves traces: counters go up, caches fill with tensors that have no numbers, running means move.
"""

from __future__ import annotations

import random
from collections import OrderedDict, deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import is_dataclass
from types import SimpleNamespace
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from .placeholders import has_numbers

_CONTAINERS = (OrderedDict, dict, list, set, deque)  # an OrderedDict is a dict too, but dict's methods would break it


@contextmanager
def untouched(module: nn.Module) -> Iterator[Callable[[], None]]:
    """Afterwards modes, attributes, buffers, weights, gradients and all generators are as before.

    What it gives brings that about at any time in between, too.
    """
    restore_attributes = _attribute_restorer(module)
    numbers = [(value, value.detach().clone()) for value in _changeable(module) if has_numbers(value)]
    generators = [(one, one.get_state()) for one in _held(module) if isinstance(one, torch.Generator)]
    gradients = [(parameter, parameter.grad) for parameter in module.parameters()]
    drawn = torch.get_rng_state(), random.getstate(), np.random.get_state()

    def restore() -> None:
        restore_attributes()
        with torch.no_grad():
            for value, before in numbers:
                if value.shape != before.shape:  # the observers of quantization resize their buffers
                    value.data = before.clone()
                elif value.layout != torch.strided or not torch.equal(value, before):
                    value.copy_(before)
        for generator, state in generators:
            generator.set_state(state)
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
    containers = [
        (value, kind, _contents(value, kind))
        for value in _held(module)
        if (kind := next((one for one in _CONTAINERS if isinstance(value, one)), None))
    ]

    def restore() -> None:
        # only what has changed, and with the built-in methods: a subclass may refuse changes, or do more
        for value, kind, before in containers:
            now = _contents(value, kind)
            if len(now) != len(before) or any(one is not other for one, other in zip(now, before, strict=True)):
                _refill(value, kind, before)

    return restore


def _contents(container: Any, kind: Any) -> list[Any]:
    """Its items; of a dictionary, keys and values in turn."""
    if issubclass(kind, dict):
        return [one for pair in kind.items(container) for one in pair]
    return list(kind.__iter__(container))


def _refill(container: Any, kind: Any, contents: list[Any]) -> None:
    kind.clear(container)
    if issubclass(kind, dict):
        for key, value in zip(contents[::2], contents[1::2], strict=True):
            kind.__setitem__(container, key, value)
    else:
        (set.update if kind is set else kind.extend)(container, contents)


def _held(module: nn.Module) -> Iterator[Any]:
    """Each object once that the parts of a module keep, also inside containers, namespaces and dataclasses."""
    waiting: list[Any] = [part.__dict__ for part in module.modules()]
    seen: set[int] = set()
    while waiting:
        if id(value := waiting.pop()) in seen:
            continue
        seen.add(id(value))
        yield value
        if isinstance(value, dict):
            waiting.extend(dict.values(value))
        elif isinstance(value, (*_CONTAINERS, tuple)):
            waiting.extend(value)
        elif (isinstance(value, SimpleNamespace) or is_dataclass(value)) and hasattr(value, "__dict__"):
            waiting.append(value.__dict__)


def _changeable(module: nn.Module) -> Iterator[Tensor]:
    yield from (parameter for parameter in module.parameters() if parameter.requires_grad)
    yield from written(module).values()
    registered = {id(one) for one in (*module.parameters(), *module.buffers())}
    yield from (
        one for one in _held(module) if isinstance(one, Tensor) and id(one) not in registered and not one.is_meta
    )


def written(module: nn.Module) -> dict[str, Tensor]:
    """What a step may write to, by name: buffers, and weights of a teacher that follows its student. Other frozen
    weights can be large, and nobody writes to them; a teacher is not much larger than what is trained."""
    parameters = dict(module.named_parameters())
    trained = sum(one.numel() for one in parameters.values() if one.requires_grad)
    frozen = {name: one for name, one in parameters.items() if not one.requires_grad}
    followers = frozen if sum(one.numel() for one in frozen.values()) <= 2 * trained else {}
    return {**dict(module.named_buffers()), **followers}

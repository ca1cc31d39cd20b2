"""The reference model of a preference objective: the model as it is before training.

It shares the frozen weights with the trained model, so nodes compute it and the buyer needs no weights. It is the base
model alone, or with a frozen copy of the adapter that training continues from.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from copy import deepcopy
from typing import Any

import torch
from peft.tuners.lora import LoraLayer

_REFERENCE = "reference"  # the name of that copy


def add_reference(adapted: Any) -> None:
    """Keep a frozen copy of the adapter of PEFT's model."""
    adapted.add_adapter(_REFERENCE, deepcopy(adapted.peft_config["default"]))
    parameters = dict(adapted.named_parameters())
    for name, parameter in parameters.items():
        if ".lora_" in name and f".{_REFERENCE}" in name:
            parameter.requires_grad_(False).copy_(parameters[name.replace(f".{_REFERENCE}", ".default")].detach())


@contextmanager
def as_reference(adapted: Any) -> Iterator[None]:
    """Without gradients and without dropout. PEFT's own switches would also change which weights are trained."""
    layers = [one for one in adapted.modules() if isinstance(one, LoraLayer)]
    switch = ("_active_adapter", [_REFERENCE]) if _REFERENCE in adapted.peft_config else ("_disable_adapters", True)
    with torch.no_grad(), _set(layers, *switch), _set(adapted.modules(), "training", False):
        yield


@contextmanager
def as_policy(adapted: Any) -> Iterator[None]:
    """Without the base model's dropout, which would be noise in every comparison with the reference."""
    own = {part for one in adapted.modules() if isinstance(one, LoraLayer) for part in one.lora_dropout.modules()}
    with _set((one for one in adapted.modules() if one not in own), "training", False):
        yield


@contextmanager
def _set(modules: Iterable[Any], name: str, value: object) -> Iterator[None]:
    with ExitStack() as stack:
        for module in modules:
            stack.callback(setattr, module, name, getattr(module, name))
            setattr(module, name, value)
        yield

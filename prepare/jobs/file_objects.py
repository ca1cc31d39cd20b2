"""Finds the optimizer and the scheduler that a job file has created under names of its own."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import Any

from torch import nn
from torch.optim import Optimizer
from torch.optim.lr_scheduler import LRScheduler

from ...protocol.errors import LocalError
from .schedulers import nested_schedulers

_NESTING_MAX = 3  # as in Lightning's `[optimizer], [{"scheduler": scheduler}]`
_CONTAINER_ITEMS_MAX = 32  # A larger one holds data.


def unnamed_objects(
    variables: Mapping[str, Any], settings: Mapping[str, Any], stepped: Collection[Optimizer], path: Path
) -> dict[str, Any]:
    """Return the optimizer and the scheduler among `variables` that the `settings` lack.

    The `stepped` optimizers and their schedulers are the file's own, since it has trained with them. Raises LocalError
    for any other that the job cannot use.
    """
    recipe = settings.get("recipe")
    pair = settings.get("optimizers")
    given = [*settings.values(), getattr(recipe, "optimizer", None), getattr(recipe, "scheduler", None)]
    given += pair if isinstance(pair, tuple | list) else []
    objects = [(name, item) for name, value in variables.items() for item in _objects_in(value, _NESTING_MAX)]
    parts = [part for _, value in objects for part in list(nested_schedulers(value))[1:]]
    optimizers = [_optimizer_of(value) for value in given if isinstance(value, Optimizer | LRScheduler)]
    known_ids = set(map(id, (*given, *parts, *optimizers)))
    model = settings.get("model", settings.get("MODEL"))
    found: dict[str, Any] = {}
    for name, value in objects:
        if id(value) in known_ids or _optimizer_of(value) in stepped:
            continue
        setting, kind = ("optimizer", Optimizer) if isinstance(value, Optimizer) else ("scheduler", LRScheduler)
        weights = {weight for group in _optimizer_of(value).param_groups for weight in group["params"]}
        fix = f"remove it, or rename it to _{name} for your own use"
        if isinstance(model, nn.Module) and weights.isdisjoint(model.parameters()):
            raise LocalError("does not belong to the job's model", field=f"{path}: {name}", fix=fix)
        if setting in found or settings.get(setting) is not None or any(isinstance(item, kind) for item in given):
            raise LocalError(f"is a second {setting}, and a job has only one", field=f"{path}: {name}", fix=fix)
        found[setting] = value
        known_ids.add(id(value))
    return found


def _objects_in(value: Any, depth: int) -> Iterator[Optimizer | LRScheduler]:
    """Yield a value that is an optimizer or a scheduler, or those in a small container."""
    if isinstance(value, Optimizer | LRScheduler):
        yield value
    elif depth and type(value) in (dict, list, tuple) and len(value) <= _CONTAINER_ITEMS_MAX:
        for item in value.values() if isinstance(value, dict) else value:
            yield from _objects_in(item, depth - 1)


def _optimizer_of(value: Optimizer | LRScheduler) -> Optimizer:
    return value if isinstance(value, Optimizer) else value.optimizer

"""Turns a recipe's optimizer and schedule into the fields of an order, or into a table if those cannot hold them."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
from torch import Tensor
from torch.optim import Optimizer

from ...executor.optimizers.base import GroupStep, Matrix
from ...executor.optimizers.registry import OPTIMIZERS
from ...executor.steps.optimizer import NANO, ORDER_FIELDS
from ...executor.steps.optimizer_table import RATE_MIN, OptimizerTable
from ...protocol.errors import LocalError
from ...protocol.limits.compute import STEPS_MAX
from .optimizers import dummy_optimizer, named_group, optimizer_name, optimizer_object
from .recipe import Recipe, flag, whole, word
from .schedulers import check_table_size, scheduled_settings


def optimization_of(
    recipe: Recipe, trained: Sequence[Tensor | None], steps: int, steps_per_epoch: int
) -> tuple[dict[str, Any], OptimizerTable | None]:
    """Fields of a `TrainOrder`, and its table if it needs one. `trained` are the user's parameters in the program's
    order; only an optimizer object needs them. Raises LocalError."""
    optimizer = optimizer_object(recipe)
    name = optimizer_name(recipe, optimizer)
    groups = [named_group(recipe, name)] if optimizer is None else optimizer.param_groups
    schedule, warmup = _named_schedule(recipe, steps)
    kind = OPTIMIZERS[name]
    rows = [kind.row_of(group) for group in groups]
    if recipe.scheduler is not None:
        settings = scheduled_settings(recipe, optimizer or dummy_optimizer(name, groups[0]), steps, steps_per_epoch)
    elif optimizer is None and not (warmup and recipe.warmup_from_zero) and (fields := _exact_fields(kind, rows[0])):
        return {"optimizer": name, "schedule": schedule, "warmup": warmup, **fields}, None
    else:
        settings = {key: np.array([[row[key] for row in rows]]) for key in rows[0]}
        if warmup or schedule != "constant":
            check_table_size(steps, len(groups))
            settings["lr"] = settings["lr"] * _factors(schedule, warmup, recipe.warmup_from_zero, steps)[:, None]
    field = "optimizer" if recipe.scheduler is None else "scheduler"
    table = _table(kind, settings, _columns(optimizer, trained), field)
    return {"optimizer": name, "learning_rate_nano": max(1, round(NANO * table.settings["lr"].max()))}, table


def warmup_steps(warmup: Any, steps: int) -> Any:
    """A share of all steps as their number, rounded up as in transformers. Anything else stays as it is."""
    return math.ceil(warmup * steps) if isinstance(warmup, float) and 0 <= warmup < 1 else warmup


def _named_schedule(recipe: Recipe, steps: int) -> tuple[str, int]:
    if hasattr(recipe.schedule, "optimizer") or callable(recipe.schedule):
        raise LocalError("takes a name", field="schedule", fix="rename it to scheduler")
    schedule = word("schedule", recipe.schedule, ("constant", "linear", "cosine"))
    longest = STEPS_MAX if flag("warmup_from_zero", recipe.warmup_from_zero) else steps - 1
    warmup = whole("warmup", warmup_steps(recipe.warmup, steps), 0, longest)
    if recipe.scheduler is None and recipe.scheduler_interval is not None:
        raise LocalError("is given without a scheduler", field="scheduler_interval", fix="leave it out")
    if recipe.scheduler is not None and (warmup or schedule != "constant"):
        fix = "leave it out; SequentialLR joins a warm-up and a decay"
        raise LocalError("conflicts with scheduler", field="warmup" if warmup else "schedule", fix=fix)
    return schedule, warmup


def _exact_fields(kind: type[GroupStep], row: Mapping[str, float]) -> dict[str, int]:
    """Empty unless the order's own integer fields hold all settings without rounding."""
    fields = {}
    for name, value in row.items():
        if name in ORDER_FIELDS:
            field, scale = ORDER_FIELDS[name]
            fields[field] = round(value * scale)
        held = fields[field] / scale if name in ORDER_FIELDS else kind.implied[name]
        if not math.isclose(value, held, rel_tol=1e-12):
            return {}
    return fields


def _factors(schedule: str, warmup: int, from_zero: bool, steps: int) -> Matrix:
    """Of the peak rate, at each step."""
    step = np.arange(steps, dtype=np.float64)
    done = (step - warmup) / max(1, steps - warmup)
    after = {"constant": np.ones(steps), "linear": 1 - done, "cosine": 0.5 + 0.5 * np.cos(np.pi * done)}[schedule]
    return np.where(step < warmup, (step + (not from_zero)) / max(1, warmup), after)


def _columns(optimizer: Optimizer | None, trained: Sequence[Tensor | None]) -> list[int]:
    """The group of each trained tensor."""
    if optimizer is None:
        return [0] * len(trained)
    groups = {id(one): at for at, group in enumerate(optimizer.param_groups) for one in group["params"]}
    return [groups[id(one)] for one in trained]


def _table(kind: type[GroupStep], settings: Mapping[str, Matrix], columns: Sequence[int], field: str) -> OptimizerTable:
    """Checked, without groups that train nothing, and with groups of equal settings merged: each costs a launch."""
    settings = {**settings, "lr": np.where(abs(settings["lr"]) < RATE_MIN, 0.0, settings["lr"])}
    first: dict[bytes, int] = {}
    merged = {}
    for column in sorted(set(columns)):
        _check_group(kind, {name: matrix[:, column] for name, matrix in settings.items()}, column, field)
        merged[column] = first.setdefault(b"".join(one[:, column].tobytes() for one in settings.values()), column)
    kept = list(first.values())
    settings = {name: matrix[:, kept] for name, matrix in settings.items()}
    if not settings["lr"].any():
        raise LocalError("has a learning rate of 0 at every step", field=field, fix="give a rate above 0")
    changing = [matrix for matrix in settings.values() if len(matrix) > 1]
    check_table_size(max(map(len, changing), default=1), len(changing) * len(kept))
    return OptimizerTable(np.searchsorted(kept, [merged[column] for column in columns]).astype(np.int64), settings)


def _check_group(kind: type[GroupStep], settings: Mapping[str, Matrix], column: int, field: str) -> None:
    for name, values in settings.items():
        low, high = kind.ranges[name]
        if len(outside := np.flatnonzero(~((values >= low) & (values <= high)))):
            said = kind.torch_names.get(name, name)
            step = int(outside[0])
            message = f"{said} of group {column} is {values[step]:g}" + f" at step {step}" * (len(values) > 1)
            raise LocalError(message, field=field, fix=f"keep it between {low:g} and {high:g}")
    if said := kind.unsteady_setting(settings):
        raise LocalError(f"{said} of group {column} is 0 in some steps", field=field, fix="keep it above 0")

"""Turns a recipe's optimizer and schedule into the fields of an order, or into a table if those cannot hold them.

Only a scheduler or an optimizer object makes this module import torch.
"""

from __future__ import annotations

import math
import os
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import numpy as np
from msgspec import UNSET, structs

from ...executor.optimizers.base import GroupStep, Matrix
from ...executor.optimizers.registry import OPTIMIZERS
from ...executor.steps.optimizer import NANO, ORDER_FIELDS
from ...executor.steps.optimizer_table import RATE_MIN, OptimizerTable
from ...protocol.envelope.cid import cid_of
from ...protocol.errors import LocalError
from ...protocol.limits.compute import STEPS_MAX
from ...protocol.limits.shared import MICRO
from ...protocol.order import TrainOrder
from .optimizers import check_options, check_table_size, dummy_optimizer, named_group, optimizer_name, optimizer_object
from .recipe import Recipe, flag, number, whole, word

if TYPE_CHECKING:
    from torch import Tensor
    from torch.optim import Optimizer

Blobs = Mapping[str, bytes | memoryview]
_DEFAULT_FIELDS = {
    field.name: field.default
    for field in structs.fields(TrainOrder)
    if field.name in ("schedule", "warmup", *(name for name, _ in ORDER_FIELDS.values()))
}


def with_optimization(
    order: TrainOrder, blobs: Blobs, recipe: Recipe, trained: Sequence[Tensor | None], steps_per_epoch: int
) -> tuple[TrainOrder, Blobs, OptimizerTable | None]:
    """Return a new order with the optimizer, schedule and clipping of `recipe`, and its blobs and table.

    The order gets its own secret. See `optimization_of` for the arguments. Raises LocalError.
    """
    check_options(recipe)
    fields, table = optimization_of(recipe, trained, order.steps, steps_per_epoch)
    table_cid = None
    if table is not None:
        table_cid = cid_of(encoded_table := table.encode())
        blobs = {**blobs, table_cid: encoded_table}
    order = structs.replace(
        order,
        **_DEFAULT_FIELDS | fields,
        optimizer_table=table_cid or UNSET,
        clip_micro=clip_micro_of(recipe),
        secret=os.urandom(32),
    )
    return order, {cid: blobs[cid] for cid in order.blobs}, table


def clip_micro_of(recipe: Recipe) -> int:
    return 0 if recipe.clip is None else round(MICRO * number("clip", recipe.clip, 1e-6, 1e6))


def optimization_of(
    recipe: Recipe, trained: Sequence[Tensor | None], steps: int, steps_per_epoch: int
) -> tuple[dict[str, Any], OptimizerTable | None]:
    """Return the optimizer fields of a `TrainOrder`, and a table of settings if one is needed.

    `trained` lists the user's parameters in graph order, and is only used with an optimizer object. Raises LocalError.
    """
    optimizer = optimizer_object(recipe)
    name = optimizer_name(recipe, optimizer)
    groups = [named_group(recipe, name)] if optimizer is None else optimizer.param_groups
    schedule, warmup = _named_schedule(recipe, steps)
    kind = OPTIMIZERS[name]
    rows = [kind.row_of(group) for group in groups]
    if recipe.scheduler is not None:
        from .schedulers import scheduled_settings

        settings = scheduled_settings(recipe, optimizer or dummy_optimizer(name, groups[0]), steps, steps_per_epoch)
    elif optimizer is None and not (warmup and recipe.warmup_from_zero) and (fields := _exact_fields(kind, rows[0])):
        return {"optimizer": name, "schedule": schedule, "warmup": warmup, **fields}, None
    else:
        settings = {key: np.array([[row[key] for row in rows]]) for key in rows[0]}
        if warmup or schedule != "constant":
            check_table_size(steps, len(groups))
            settings["lr"] = (
                settings["lr"] * _schedule_factors(schedule, warmup, recipe.warmup_from_zero, steps)[:, None]
            )
    field = "optimizer" if recipe.scheduler is None else "scheduler"
    table = _table(kind, settings, _group_indices(optimizer, trained), field)
    return {"optimizer": name, "learning_rate_nano": max(1, round(NANO * table.settings["lr"].max()))}, table


def warmup_steps(warmup: Any, steps: int) -> Any:
    """Convert a warm-up fraction to steps, rounding up as Transformers does. Other values are returned unchanged."""
    return math.ceil(warmup * steps) if isinstance(warmup, float) and 0 <= warmup < 1 else warmup


def _named_schedule(recipe: Recipe, steps: int) -> tuple[str, int]:
    if hasattr(recipe.schedule, "optimizer") or callable(recipe.schedule):
        raise LocalError("takes a name", field="schedule", fix="rename it to scheduler")
    schedule = word("schedule", recipe.schedule, ("constant", "linear", "cosine"))
    warmup_max = STEPS_MAX if flag("warmup_from_zero", recipe.warmup_from_zero) else steps - 1
    warmup = whole("warmup", warmup_steps(recipe.warmup, steps), 0, warmup_max)
    if recipe.scheduler is None and recipe.scheduler_interval is not None:
        raise LocalError("is given without a scheduler", field="scheduler_interval", fix="leave it out")
    if recipe.scheduler is not None and (warmup or schedule != "constant"):
        fix = "leave it out; SequentialLR joins a warm-up and a decay"
        raise LocalError("conflicts with scheduler", field="warmup" if warmup else "schedule", fix=fix)
    return schedule, warmup


def _exact_fields(kind: type[GroupStep], row: Mapping[str, float]) -> dict[str, int]:
    """Return the settings as the order's integer fields, or {} if those cannot represent them exactly."""
    fields = {}
    for name, value in row.items():
        if name in ORDER_FIELDS:
            field, scale = ORDER_FIELDS[name]
            fields[field] = round(value * scale)
        order_value = fields[field] / scale if name in ORDER_FIELDS else kind.implied[name]
        if not math.isclose(value, order_value, rel_tol=1e-12):
            return {}
    return fields


def _schedule_factors(schedule: str, warmup: int, from_zero: bool, steps: int) -> Matrix:
    """Return each step's learning rate as a fraction of the peak rate."""
    step = np.arange(steps, dtype=np.float64)
    progress = (step - warmup) / max(1, steps - warmup)
    decay = {"constant": np.ones(steps), "linear": 1 - progress, "cosine": 0.5 + 0.5 * np.cos(np.pi * progress)}[
        schedule
    ]
    return np.where(step < warmup, (step + (not from_zero)) / max(1, warmup), decay)


def _group_indices(optimizer: Optimizer | None, trained: Sequence[Tensor | None]) -> list[int]:
    """Return the index of each trained tensor's parameter group."""
    if optimizer is None:
        return [0] * len(trained)
    groups = {
        id(parameter): index for index, group in enumerate(optimizer.param_groups) for parameter in group["params"]
    }
    return [groups[id(parameter)] for parameter in trained]


def _table(kind: type[GroupStep], settings: Mapping[str, Matrix], columns: Sequence[int], field: str) -> OptimizerTable:
    """Build and validate the optimizer table.

    Unused groups are dropped and equal groups are merged, because each group costs a kernel launch.
    """
    settings = {**settings, "lr": np.where(abs(settings["lr"]) < RATE_MIN, 0.0, settings["lr"])}
    first_columns: dict[bytes, int] = {}
    merged = {}
    for column in sorted(set(columns)):
        _check_group(kind, {name: matrix[:, column] for name, matrix in settings.items()}, column, field)
        merged[column] = first_columns.setdefault(
            b"".join(values[:, column].tobytes() for values in settings.values()), column
        )
    unique_columns = list(first_columns.values())
    settings = {name: matrix[:, unique_columns] for name, matrix in settings.items()}
    if not settings["lr"].any():
        raise LocalError("has a learning rate of 0 at every step", field=field, fix="give a rate above 0")
    changing = [matrix for matrix in settings.values() if len(matrix) > 1]
    check_table_size(max(map(len, changing), default=1), len(changing) * len(unique_columns))
    return OptimizerTable(
        np.searchsorted(unique_columns, [merged[column] for column in columns]).astype(np.int64), settings
    )


def _check_group(kind: type[GroupStep], settings: Mapping[str, Matrix], column: int, field: str) -> None:
    for name, values in settings.items():
        low, high = kind.ranges[name]
        if len(outside := np.flatnonzero(~((values >= low) & (values <= high)))):
            label = kind.torch_names.get(name, name)
            step = int(outside[0])
            message = f"{label} of group {column} is {values[step]:g}" + f" at step {step}" * (len(values) > 1)
            raise LocalError(message, field=field, fix=f"keep it between {low:g} and {high:g}")
    if label := kind.unsteady_setting(settings):
        raise LocalError(f"{label} of group {column} is 0 in some steps", field=field, fix="keep it above 0")

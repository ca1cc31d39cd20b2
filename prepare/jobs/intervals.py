"""Turns a recipe's `eval_steps`, `save_steps` and `best` into the fields of an order."""

from __future__ import annotations

import math
from typing import Any

from msgspec import UNSET

from ...protocol.errors import LocalError
from ...protocol.limits.compute import EVALUATIONS_MAX, SAVED_MAX, STEPS_MAX
from .recipe import Recipe, flag


def intervals_of(recipe: Recipe, steps: int, steps_per_epoch: int, *, validates: bool) -> dict[str, Any]:
    """Return the order's evaluation and checkpoint fields.

    Raises LocalError. `validates` says whether the job has a validation set.
    """
    eval_steps, save_steps = (
        _interval(name, getattr(recipe, name), steps, steps_per_epoch) for name in ("eval_steps", "save_steps")
    )
    best = flag("best", recipe.best)
    if (best or eval_steps) and not validates:
        fix = "give validation, such as 0.1"
        raise LocalError("needs a validation set", field="best" if best else "eval_steps", fix=fix)
    if best:
        eval_steps = eval_steps or save_steps or steps_per_epoch
        save_steps = save_steps or eval_steps
        if save_steps % eval_steps:
            message = f"is {save_steps}, but best needs a validation loss for each checkpoint"
            raise LocalError(message, field="save_steps", fix=f"give a multiple of eval_steps, which is {eval_steps}")
    elif recipe.eval_steps == "epoch":  # Orders evaluate after each epoch by default.
        eval_steps = 0
    limits = (
        ("save_steps", save_steps, SAVED_MAX, "checkpoints"),
        ("eval_steps", eval_steps, EVALUATIONS_MAX, "evaluations"),
    )
    for name, interval, limit, noun in limits:
        if interval and steps > limit * interval:
            message = f"{steps:,} steps would have {-(-steps // interval):,} {noun}, and {limit} are allowed"
            raise LocalError(message, field=name, fix=f"give {name}={-(-steps // limit)} or more")
    return {"eval_steps": eval_steps or UNSET, "save_steps": save_steps or UNSET, "result": "best" if best else UNSET}


def _interval(name: str, value: Any, steps: int, steps_per_epoch: int) -> int:
    """Convert an interval to steps, or to 0 for none. A fraction of all steps is rounded up, as in Transformers."""
    if value is None:
        return 0
    if isinstance(value, str) and value == "epoch":
        return steps_per_epoch
    if isinstance(value, float) and 0 < value < 1:
        return math.ceil(value * steps)
    if isinstance(value, int | float) and not isinstance(value, bool) and 1 <= value <= STEPS_MAX and not value % 1:
        return int(value)
    fix = f'a whole number of steps up to {STEPS_MAX:,}, a share of all steps below 1, or "epoch"'
    raise LocalError(f"{value!r:.60} is not allowed", field=name, fix=fix)

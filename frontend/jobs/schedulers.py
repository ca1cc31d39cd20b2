"""Runs a learning rate scheduler ahead of time, on copies, and records the optimizer's settings at every step."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterator
from copy import deepcopy
from inspect import signature
from typing import Any, cast

import numpy as np
from torch.optim import Optimizer
from torch.optim.lr_scheduler import CyclicLR, LRScheduler, OneCycleLR

from ...executor.optimizers.base import Matrix
from ...executor.steps.optimizer_table import TABLE_MAX_BYTES
from ...protocol.causes import shortened
from ...protocol.errors import LocalError
from .optimizers import table_rows
from .recipe import Recipe, warn, word

_FUNCTION = "scheduler=lambda optimizer, steps: …"


def scheduled_settings(recipe: Recipe, optimizer: Optimizer, steps: int, steps_per_epoch: int) -> dict[str, Matrix]:
    """Each setting by step and group, as in a loop that calls `scheduler.step()` after each step or each epoch. A
    setting that never changes has one row. Raises LocalError."""
    _check_kind(recipe.scheduler)
    interval = _interval(recipe)
    each = steps_per_epoch if interval == "epoch" else 1
    count = -(-steps // each)
    check_table_size(steps, len(optimizer.param_groups))
    done = 0
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # that the optimizer has made no step
            optimizer, scheduler = _copies(optimizer, recipe.scheduler, count)
            declared = _declared_length(scheduler)
            first = _settings(optimizer)
            found = {name: np.array([values]) for name, values in first.items()}
            for done in range(1, count):
                scheduler.step()
                for name, values in _settings(optimizer).items():
                    if len(found[name]) == 1 and values != first[name]:
                        found[name] = found[name].repeat(count, axis=0)
                    if len(found[name]) > 1:
                        found[name][done] = values
    except LocalError:
        raise
    except Exception as error:  # whatever the user's scheduler raises
        message = f"fails at {interval} {done} of {count}: {type(error).__name__}: {shortened(str(error), 200)}"
        raise LocalError(message, field="scheduler", fix=f"make it for {count} {interval}s") from error
    if declared is not None and declared != count:
        warn(
            f"the scheduler is configured for {declared} {interval}s, but the job has {count} after the "
            f"validation split and gradient accumulation. With {_FUNCTION} it gets the right number"
        )
    return {name: rows if len(rows) == 1 else rows[np.arange(steps) // each] for name, rows in found.items()}


def check_table_size(steps: int, columns: int) -> None:
    """Raises LocalError if so many settings that change, over all groups, are too many to send."""
    if 8 * steps * columns > (room := TABLE_MAX_BYTES - 2**20):  # the rest is for settings that stay
        message = f"{columns} settings change over {steps} steps, and nodes accept at most {room // 8:,} values"
        raise LocalError(message, field="scheduler", fix="use fewer parameter groups, or fewer steps")


def _settings(optimizer: Optimizer) -> dict[str, list[float]]:
    rows = table_rows(optimizer)
    return {name: [row[name] for row in rows] for name in rows[0]}


def _check_kind(scheduler: Any) -> None:
    """Raises LocalError unless it is a scheduler that depends on the step alone, or could make one."""
    if isinstance(scheduler, type):
        raise LocalError("is a class", field="scheduler", fix=f"{scheduler.__name__}(optimizer, …)")
    if callable(scheduler):
        return
    for one in _nested(scheduler):
        if hasattr(one, "step") and "metrics" in signature(one.step).parameters:
            message = f"{type(one).__name__} depends on the loss, but the schedule is fixed before training starts"
            raise LocalError(message, field="scheduler", fix="use CosineAnnealingLR or StepLR; patience=3 stops early")
    if not isinstance(scheduler, LRScheduler):
        fix = "use one of torch.optim.lr_scheduler, and ChainedScheduler for several; a name goes into schedule=…"
        raise LocalError(f"is a {type(scheduler).__name__}", field="scheduler", fix=fix)


def _nested(scheduler: Any) -> Iterator[Any]:
    yield scheduler
    for one in getattr(scheduler, "_schedulers", ()):
        yield from _nested(one)


def _interval(recipe: Recipe) -> str:
    """It may be left out only where there is no doubt."""
    if recipe.scheduler_interval is not None:
        return word("scheduler_interval", recipe.scheduler_interval, ("step", "epoch"))
    scheduler = recipe.scheduler
    of_transformers = any(one.__module__ == "transformers.optimization" for one, _ in _lambdas(scheduler))
    if of_transformers or isinstance(scheduler, OneCycleLR | CyclicLR) or _takes_steps(scheduler):
        return "step"
    fix = 'give scheduler_interval="epoch" or "step": when your loop calls scheduler.step()'
    raise LocalError("is not given", field="scheduler_interval", fix=fix)


def _lambdas(scheduler: Any) -> list[tuple[Any, dict[str, Any]]]:
    """The functions of a LambdaLR, each with the arguments that `functools.partial` has bound."""
    return [(getattr(one, "func", one), getattr(one, "keywords", {})) for one in getattr(scheduler, "lr_lambdas", ())]


def _takes_steps(scheduler: Any) -> bool:
    if not callable(scheduler):
        return False
    try:
        signature(scheduler).bind(None)
    except TypeError:
        return True
    return False


def _copies(optimizer: Optimizer, scheduler: Any, count: int) -> tuple[Optimizer, LRScheduler]:
    """Of both, with the same parameters, which are not copied."""
    shared = {id(one): one for group in optimizer.param_groups for one in group["params"]}
    if not callable(scheduler):
        return deepcopy((optimizer, scheduler), shared)
    optimizer = deepcopy(optimizer, shared)
    made = cast(Callable[..., Any], scheduler)(optimizer, *[count] * _takes_steps(scheduler))
    if getattr(made, "optimizer", None) is not optimizer:
        fix = "return a scheduler of the optimizer that the function is given"
        raise LocalError(f"returns a {type(made).__name__}, not its optimizer's scheduler", field="scheduler", fix=fix)
    _check_kind(made)
    return optimizer, made


def _declared_length(scheduler: LRScheduler) -> int | None:
    """For how many calls it says it was made."""
    lengths = [getattr(scheduler, name, None) for name in ("total_steps", "T_max")]
    lengths += [bound.get("num_training_steps") for _, bound in _lambdas(scheduler)]
    return next((length for length in lengths if length is not None), None)

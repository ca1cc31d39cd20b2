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
from ...protocol.causes import shortened
from ...protocol.errors import LocalError
from .optimizers import check_table_size, table_rows
from .recipe import Recipe, word

_FUNCTION = "scheduler=lambda optimizer, steps: …"


def scheduled_settings(recipe: Recipe, optimizer: Optimizer, steps: int, steps_per_epoch: int) -> dict[str, Matrix]:
    """Return each optimizer setting as a matrix of steps × groups.

    The values are those of a loop that calls `scheduler.step()` after each step or epoch. A constant setting has a
    single row. Raises LocalError.
    """
    _check_kind(recipe.scheduler)
    interval = _interval(recipe)
    steps_per_call = steps_per_epoch if interval == "epoch" else 1
    count = -(-steps // steps_per_call)
    check_table_size(steps, len(optimizer.param_groups))
    call = 0
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # PyTorch warns that the optimizer has not stepped.
            optimizer, scheduler = _copies(optimizer, recipe.scheduler, count)
            declared = _declared_length(scheduler)
            first = _settings(optimizer)
            history = {name: np.array([values]) for name, values in first.items()}
            for call in range(1, count):
                scheduler.step()
                for name, values in _settings(optimizer).items():
                    if len(history[name]) == 1 and values != first[name]:
                        history[name] = history[name].repeat(count, axis=0)
                    if len(history[name]) > 1:
                        history[name][call] = values
    except LocalError:
        raise
    except Exception as error:  # A custom scheduler can raise anything.
        message = f"fails at {interval} {call} of {count}: {type(error).__name__}: {shortened(str(error), 200)}"
        raise LocalError(message, field="scheduler", fix=f"make it for {count} {interval}s") from error
    # A function that is given the length has chosen its own on purpose, and `T_max=steps - 1` ends at the minimum.
    if declared not in (None, count, count - 1) and not _takes_steps(recipe.scheduler):
        message = f"is made for {declared} {interval}s, but the job has {count}"
        raise LocalError(message, field="scheduler", fix=f"make it for {count}, or let {_FUNCTION} create it")
    return {
        name: rows if len(rows) == 1 else rows[np.arange(steps) // steps_per_call] for name, rows in history.items()
    }


def _settings(optimizer: Optimizer) -> dict[str, list[float]]:
    rows = table_rows(optimizer)
    return {name: [row[name] for row in rows] for name in rows[0]}


def _check_kind(scheduler: Any) -> None:
    """Raise LocalError unless this is a scheduler that depends only on the step, or a factory function."""
    if isinstance(scheduler, type):
        raise LocalError("is a class", field="scheduler", fix=f"{scheduler.__name__}(optimizer, …)")
    if callable(scheduler):
        return
    for child in nested_schedulers(scheduler):
        if hasattr(child, "step") and "metrics" in signature(child.step).parameters:
            message = f"{type(child).__name__} depends on the loss, but the schedule is fixed before training starts"
            fix = "use CosineAnnealingLR or StepLR; patience=3 stops early after 3 evaluations without improvement"
            raise LocalError(message, field="scheduler", fix=fix)
    if not isinstance(scheduler, LRScheduler):
        fix = "use one of torch.optim.lr_scheduler, and ChainedScheduler for several; a name goes into schedule=…"
        raise LocalError(f"is a {type(scheduler).__name__}", field="scheduler", fix=fix)


def nested_schedulers(scheduler: Any) -> Iterator[Any]:
    """Yield a scheduler, and then those of which it consists."""
    yield scheduler
    for child in getattr(scheduler, "_schedulers", ()):
        yield from nested_schedulers(child)


def _interval(recipe: Recipe) -> str:
    """Return "step" or "epoch". The user may omit `scheduler_interval` only where it is unambiguous."""
    if recipe.scheduler_interval is not None:
        return word("scheduler_interval", recipe.scheduler_interval, ("step", "epoch"))
    scheduler = recipe.scheduler
    is_from_transformers = any(
        function.__module__ == "transformers.optimization" for function, _ in _lambdas(scheduler)
    )
    if is_from_transformers or isinstance(scheduler, OneCycleLR | CyclicLR) or _takes_steps(scheduler):
        return "step"
    fix = 'give scheduler_interval="epoch" or "step": when your loop calls scheduler.step()'
    raise LocalError("is not given", field="scheduler_interval", fix=fix)


def _lambdas(scheduler: Any) -> list[tuple[Any, dict[str, Any]]]:
    """Return the functions of a LambdaLR, each with the arguments that `functools.partial` has bound."""
    return [
        (getattr(function, "func", function), getattr(function, "keywords", {}))
        for function in getattr(scheduler, "lr_lambdas", ())
    ]


def _takes_steps(scheduler: Any) -> bool:
    if not callable(scheduler):
        return False
    try:
        signature(scheduler).bind(None)
    except TypeError:
        return True
    return False


def _copies(optimizer: Optimizer, scheduler: Any, count: int) -> tuple[Optimizer, LRScheduler]:
    """Return copies of the optimizer and the scheduler. The model's parameters are shared, not copied."""
    memo = {id(parameter): parameter for group in optimizer.param_groups for parameter in group["params"]}
    if not callable(scheduler):
        return deepcopy((optimizer, scheduler), memo)
    optimizer = deepcopy(optimizer, memo)
    new_scheduler = cast(Callable[..., Any], scheduler)(optimizer, *[count] * _takes_steps(scheduler))
    if getattr(new_scheduler, "optimizer", None) is not optimizer:
        fix = "return a scheduler of the optimizer that the function is given"
        raise LocalError(
            f"returns a {type(new_scheduler).__name__}, not its optimizer's scheduler", field="scheduler", fix=fix
        )
    _check_kind(new_scheduler)
    return optimizer, new_scheduler


def _declared_length(scheduler: LRScheduler) -> int | None:
    """Return the number of `step()` calls that the scheduler was configured for, if it states one."""
    lengths = [getattr(scheduler, name, None) for name in ("total_steps", "T_max")]
    lengths += [bound.get("num_training_steps") for _, bound in _lambdas(scheduler)]
    return next((length for length in lengths if length is not None), None)

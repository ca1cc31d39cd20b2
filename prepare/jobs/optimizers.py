"""Reads a recipe's optimizer, given by name or as an object of `torch.optim`. The user's object is never changed.

An optimizer that is given by name is read without importing torch.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, cast

from ...executor.optimizers.base import Ranges
from ...executor.optimizers.registry import OPTIMIZERS
from ...executor.steps.optimizer_table import TABLE_MAX_BYTES
from ...protocol.errors import LocalError
from ..readers.sources import is_instance
from .recipe import OptimizerName, Recipe, flag, number, word

if TYPE_CHECKING:
    from torch import nn
    from torch.optim import Optimizer

Group = Mapping[str, Any]  # an entry of `param_groups`
SCHEDULE_MAX_BYTES = TABLE_MAX_BYTES - 2**20  # One MiB is reserved for the constant settings.
_OPTIONS = tuple(dict.fromkeys(option for kind in OPTIMIZERS.values() for option in kind.options))
OPTIMIZER_SETTINGS = {"learning_rate": "lr"} | {name: name for name in ("weight_decay", *_OPTIONS)}
"""Maps the recipe fields that an optimizer object defines itself to their keys in `param_groups`."""
_UNSUPPORTED = {
    "amsgrad": "leave it out",
    "maximize": "leave it out, and negate the loss",
    "differentiable": "leave it out",
}


def optimizer_object(recipe: Recipe) -> Optimizer | None:
    """Return the recipe's or its scheduler's optimizer object, or None if only a name is given. Raises LocalError."""
    scheduler_optimizer = getattr(recipe.scheduler, "optimizer", None)
    if scheduler_optimizer is not None and recipe.gives("optimizer") and scheduler_optimizer is not recipe.optimizer:
        fix = "give the optimizer that the scheduler was made with"
        raise LocalError("belongs to another optimizer", field="scheduler", fix=fix)
    optimizer: Any = recipe.optimizer if scheduler_optimizer is None else scheduler_optimizer
    if isinstance(optimizer, str):
        return None
    classes = [kind.torch_class() for kind in OPTIMIZERS.values()]
    if isinstance(optimizer, type) and optimizer in classes:
        raise LocalError("is a class", field="optimizer", fix=f"torch.optim.{optimizer.__name__}(model.parameters())")
    if type(optimizer) not in classes:
        kind = optimizer if isinstance(optimizer, type) else type(optimizer)
        message = (
            f"{kind.__module__}.{kind.__name__} is not supported, because jurors verify the optimizer's update rule"
        )
        *others, last = (optimizer_class.__name__ for optimizer_class in classes)
        raise LocalError(message, field="optimizer", fix=f"use one torch.optim.{', '.join(others)} or {last}")
    _check_object(optimizer, recipe)
    return cast("Optimizer", optimizer)


def _check_object(optimizer: Optimizer, recipe: Recipe) -> None:
    if any(optimizer.state.values()):
        fix = "make a new optimizer, or call optimizer.state.clear()"
        raise LocalError(
            "has already taken steps, and its optimizer state cannot be transferred", field="optimizer", fix=fix
        )
    if optimizer._optimizer_step_pre_hooks or optimizer._optimizer_step_post_hooks:
        raise LocalError("has a step hook, which no node runs", field="optimizer", fix="remove the hook")
    groups = optimizer.param_groups
    for name, fix in _UNSUPPORTED.items():
        if any(group.get(name) for group in groups):
            raise LocalError(f"{name}=True is not supported", field="optimizer", fix=fix)
    if any("initial_lr" in group for group in groups) and not hasattr(recipe.scheduler, "optimizer"):
        fix = "give it as scheduler=…, or make a new optimizer"
        raise LocalError("has a scheduler that was not given", field="optimizer", fix=fix)
    for name, key in OPTIMIZER_SETTINGS.items():
        keys = ("lr", "initial_lr", "max_lr") if key == "lr" else (key,)
        values = [
            _plain(group[group_key])
            for group in (optimizer.defaults, *groups)
            for group_key in keys
            if group_key in group
        ]
        if recipe.gives(name) and _plain(getattr(recipe, name)) not in values:
            message = (
                f"is {getattr(recipe, name)!r:.60}, and the optimizer has {values[-1] if values else 'no such setting'}"
            )
            raise LocalError(message, field=name, fix="leave it out: the optimizer brings its own settings")


def _plain(value: Any) -> Any:
    if isinstance(value, list | tuple):
        return tuple(map(_plain, value))
    return value.item() if is_instance(value, "torch", "Tensor") and value.numel() == 1 else value


def optimizer_name(recipe: Recipe, optimizer: Optimizer | None) -> OptimizerName:
    """Return the name by which an order refers to the optimizer. Raises LocalError."""
    return (
        word("optimizer", str(recipe.optimizer).lower(), tuple(OPTIMIZERS)) if optimizer is None else _name(optimizer)
    )


def _name(optimizer: Optimizer) -> OptimizerName:
    for name, kind in OPTIMIZERS.items():
        if kind.implements(optimizer):
            return name
    raise LocalError("has decoupled_weight_decay in some groups only", field="optimizer", fix="set it for all")


def named_group(recipe: Recipe, name: OptimizerName) -> dict[str, Any]:
    """Build the single parameter group of an optimizer given by name. Raises LocalError for an invalid setting."""
    kind = OPTIMIZERS[name]
    ranges = {kind.torch_names.get(setting, setting): bounds for setting, bounds in kind.ranges.items()}
    group: dict[str, Any] = {"lr": number("learning_rate", _plain(recipe.learning_rate), 1e-12, ranges["lr"][1])}
    group |= {option: _option(option, getattr(recipe, option), ranges) for option in ("weight_decay", *kind.options)}
    if group.get("nesterov") and (recipe.dampening or not recipe.momentum):
        raise LocalError("needs momentum, and no dampening", field="nesterov", fix="give momentum=0.9")
    if group.get("dampening") and not recipe.momentum:
        raise LocalError("has no effect without momentum", field="dampening", fix="give momentum=0.9")
    return group


def _option(name: str, value: Any, ranges: Ranges) -> Any:
    if name != "betas":
        return flag(name, value) if name == "nesterov" else number(name, value, *ranges[name])
    if not isinstance(value, Sequence) or len(value) != 2:
        raise LocalError(f"{value!r:.60} is not allowed", field="betas", fix="two numbers, as (0.9, 0.999)")
    return tuple(number("betas", beta, *ranges[f"beta{index}"]) for index, beta in enumerate(value, 1))


def dummy_optimizer(name: OptimizerName, group: Group) -> Optimizer:
    """Create an optimizer with these settings and no real parameter, for a scheduler to act on."""
    import torch

    return OPTIMIZERS[name].torch_class()([torch.zeros(())], **group)


def table_rows(optimizer: Optimizer) -> list[dict[str, float]]:
    """Return each parameter group's settings under the names that `OptimizerTable` uses."""
    return list(map(OPTIMIZERS[_name(optimizer)].row_of, optimizer.param_groups))


def check_table_size(steps: int, columns: int) -> None:
    """Raise LocalError if `columns` changing settings over `steps` steps are too large to send."""
    if 8 * steps * columns > SCHEDULE_MAX_BYTES:
        capacity = SCHEDULE_MAX_BYTES // 8
        message = f"{columns} settings change over {steps} steps, and nodes accept at most {capacity:,} values"
        raise LocalError(message, field="scheduler", fix="use fewer parameter groups, or fewer steps")


def check_options(recipe: Recipe) -> None:
    """Raise LocalError for a setting of another optimizer, unless it has its default value."""
    if optimizer_object(recipe) is not None:
        return
    name = optimizer_name(recipe, None)
    for option in _OPTIONS:
        if option not in OPTIMIZERS[name].options and _plain(getattr(recipe, option)) != getattr(Recipe(), option):
            other = next(other for other, kind in OPTIMIZERS.items() if option in kind.options)
            fix = f"leave it out, or give optimizer={other!r}"
            raise LocalError(f"has no effect with optimizer={name!r}", field=option, fix=fix)


@contextmanager
def training_only(optimizer: Optimizer | None, step: nn.Module) -> Iterator[None]:
    """Temporarily freeze the parameters of `step` that the optimizer does not update.

    Raises LocalError if the optimizer has a trainable parameter that does not belong to the step.
    """
    if optimizer is None:
        yield
        return
    optimizer_parameters = {
        id(parameter): parameter for group in optimizer.param_groups for parameter in group["params"]
    }
    step_parameters = {id(parameter): parameter for parameter in step.parameters()}
    if foreign := [
        parameter
        for key, parameter in optimizer_parameters.items()
        if key not in step_parameters and parameter.requires_grad
    ]:
        message = f"holds a tensor of shape {list(foreign[0].shape)} that is not a parameter of the model or the loss"
        fix = "create the optimizer from this model; a tensor of the loss must be a Parameter of a loss module"
        raise LocalError(message, field="optimizer", fix=fix)
    if not any(parameter.requires_grad for parameter in optimizer_parameters.values()):
        raise LocalError(
            "holds only frozen parameters", field="optimizer", fix="set requires_grad on the parameters to train"
        )
    other_parameters = [
        parameter
        for key, parameter in step_parameters.items()
        if key not in optimizer_parameters and parameter.requires_grad
    ]
    for parameter in other_parameters:
        parameter.requires_grad_(False)
    try:
        yield
    finally:
        for parameter in other_parameters:
            parameter.requires_grad_(True)

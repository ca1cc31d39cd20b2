"""Decides which top-level names of a job file are settings, and which are the file's own variables.

A variable with a setting's name is that setting, unless the name also has other meanings and the file uses it. Limits
have a rule of their own, in `file_limits.py`.
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Mapping
from os import PathLike
from types import ModuleType
from typing import Any

from torch.optim import Optimizer
from torch.optim.lr_scheduler import LRScheduler

from ...protocol.errors import LocalError
from ...scheduler.buyer.terms import LIMITS, TERMS
from ..spec.aliases import normal_key
from .aliases import SYNONYMS, UNSUPPORTED, setting_of
from .file_source import FileSource
from .optimizers import OPTIMIZER_SETTINGS
from .recipe import warn
from .settings import JOB_NAMES, RECIPE_NAMES, nearest

_SETTINGS = frozenset({*JOB_NAMES, *RECIPE_NAMES, *TERMS})
_DATA_OPTIONS = frozenset({"size", "max_length", "categorical", "inputs"})  # settings for data that we read ourselves
_COMMON_WORDS = frozenset({"eps", "scheduler", "dampening", "nesterov", "recipe", "opt", "optim", "best", "report_to"})
"""Settings whose names programs also use for other things."""
CLEAR_NAMES = {"epochs", "max_steps", "learning_rate", "batch_size", "weight_decay", "accumulation", *SYNONYMS}
"""Names that mean nothing else, even in uppercase. MOMENTUM, for example, may belong to a batch norm."""
_VALIDATION_SET = re.compile(r"val(id|idation)?_?(ds|dl|(data)?_?(set|loader))")
_LENGTHS = {"epochs", "max_steps"}
_OTHER_NAMES = {
    "replicas": "nodes", "device": "required_device", "batch": "batch_size", "steps": "max_steps", "wd": "weight_decay",
}  # fmt: skip


def own_variables(variables: Mapping[str, Any], source: FileSource) -> dict[str, Any]:
    """Return a file's global variables without limits, modules, private names and the variables of its loops."""
    loop_names = source.loop_names - source.bindings.keys()
    return {
        name: value
        for name, value in variables.items()
        if name[0] != "_" and name.lower() not in LIMITS and name not in loop_names
        if not isinstance(value, ModuleType)
    }


def settings_in(variables: Mapping[str, Any], given: Collection[str], source: FileSource) -> dict[str, Any]:
    """Return the settings among the `own_variables`. Raises LocalError for a misnamed one that is not `given`."""
    settings = {name: value for name, value in variables.items() if _is_setting(name, variables, source)}
    for name, value in variables.items():
        if name not in settings and not isinstance(value, Optimizer | LRScheduler):
            _check_trainer(value, f"{source.path}: {name}", is_read=name in source.read_names)
            _check_lookalike(name, settings_given_by([*settings, *given]), source)
    return settings


def settings_given_by(names: Collection[str]) -> set[str]:
    """Return the settings that a job with these names does not lack. `epochs` and `max_steps` replace each other."""
    given = set(map(setting_of, names))
    return given | _LENGTHS if given & _LENGTHS else given


def is_held_by_object(setting: str, variables: Mapping[str, Any]) -> bool:
    """Return whether the file has an optimizer or a scheduler that takes the place of a setting."""
    pair = variables.get("optimizers")
    values = (*variables.values(), *(pair if isinstance(pair, tuple | list) else ()))
    if setting in ("warmup", "schedule"):
        return callable(variables.get("scheduler")) or any(isinstance(value, LRScheduler) for value in values)
    return setting in OPTIMIZER_SETTINGS and any(isinstance(value, Optimizer) for value in values)


def _is_setting(name: str, variables: Mapping[str, Any], source: FileSource) -> bool:
    key, setting, value = normal_key(name), setting_of(name), variables[name]
    if setting not in _SETTINGS and key not in UNSUPPORTED:
        return False
    is_read, is_only_shown = name in source.read_names, name.isupper() and name not in source.used_names
    if key in ("nodes", "rounds"):  # A graph network has nodes of its own, and many programs have rounds.
        is_beside_nodes = name == key and isinstance(variables.get("nodes"), int)
        return isinstance(value, int | float | str) and (is_beside_nodes or is_only_shown or not is_read)
    if not is_read:
        return True
    if key in UNSUPPORTED or (name != setting and setting in variables) or is_held_by_object(setting, variables):
        return False  # The file has already used this value itself.
    if key == "gpus":  # It may count this machine's GPUs, and be 0.
        return type(value) is int and value > 1
    if key in _DATA_OPTIONS:
        return name == key and _applies_to_data(name, variables)
    if isinstance(value, Optimizer | LRScheduler) or is_only_shown:
        return True
    return key not in _COMMON_WORDS and (name == key or key in CLEAR_NAMES)


def _applies_to_data(name: str, variables: Mapping[str, Any]) -> bool:
    """Return whether a data option fits the job's data. With a table, `size = 32` cannot be an image size."""
    value, data = variables[name], variables.get("data")
    if name != "inputs" and not isinstance(data, str | PathLike):
        return False
    if name == "size":
        return os.path.isdir(variables["data"])
    if name == "max_length":
        return variables.get("tokenizer") is not None
    return isinstance(value, list | tuple) and all(isinstance(item, str) for item in value)


def _check_trainer(value: Any, field: str, *, is_read: bool) -> None:
    """Reject a Trainer, and a TrainingArguments that the file never reads, since both would be ignored."""
    rejected_classes = ("Trainer",) if is_read else ("Trainer", "TrainingArguments")
    for kind in type(value).__mro__:
        if kind.__module__.startswith("transformers.") and kind.__name__ in rejected_classes:
            fix = "remove it, and write its arguments as names of the file: num_train_epochs = 3"
            raise LocalError(f"is a {kind.__name__}, which is not used", field=field, fix=fix)


def _check_lookalike(name: str, given: Collection[str], source: FileSource) -> None:
    """Refuse a variable whose name resembles a setting that the job lacks, unless the file has another use for it."""
    is_unread = name in source.assigned_names - source.read_names
    if setting_of(name) not in _SETTINGS and (is_unread or source.is_constant(name)):
        other_names = _OTHER_NAMES if source.is_constant(name) else {}
        meant = other_names.get(name.lower()) or nearest(name, _SETTINGS | SYNONYMS.keys())
        meant = "validation" if is_unread and _VALIDATION_SET.fullmatch(name) else meant
        # A learning rate may reach the job through an optimizer, but the number of epochs has no such way.
        is_lost = name not in source.used_names or setting_of(meant) == "epochs"
        if meant and is_lost and setting_of(meant) not in given:
            fix = f"rename it to {meant}, or to _{name} for your own use"
            raise LocalError("has no effect in a job file", field=f"{source.path}: {name}", fix=fix)
    if is_unread:
        warn(f"{source.path}: nothing reads {name}: rename it to _{name}, or leave it out")

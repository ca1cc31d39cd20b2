"""Decides which top-level names of a job file are settings, and which are the file's own variables.

A name that the file assigns but never reads must be meant as a setting. One that it reads may be either, so its value
and the other variables decide. Limits have a rule of their own, in `file_limits.py`.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Mapping
from os import PathLike
from types import ModuleType
from typing import Any

from torch.optim import Optimizer
from torch.optim.lr_scheduler import LRScheduler

from ...protocol.errors import LocalError
from ...scheduler.buyer.terms import LIMITS, TERMS
from ..spec.aliases import normal_key
from .aliases import SYNONYMS, UNSUPPORTED
from .file_source import FileSource
from .optimizers import OPTIMIZER_SETTINGS
from .recipe import warn
from .settings import JOB_NAMES, RECIPE_NAMES, nearest

_SETTINGS = frozenset({*JOB_NAMES, *RECIPE_NAMES, *TERMS})
_SCALAR = int | float | str
_DATA_OPTIONS = frozenset({"size", "max_length", "categorical"})  # settings for data that we read ourselves
_COMMON_WORDS = _DATA_OPTIONS | {"eps", "inputs", "scheduler", "dampening", "nesterov", "recipe", "opt", "optim"}
_COMMON_WORDS |= {"best", "report_to"}
"""Settings whose names programs also use for other things."""
_CLEAR_IN_CAPITALS = frozenset({"epochs", "max_steps", "learning_rate", "batch_size", "weight_decay", "accumulation"})
"""Uppercase names that, like aliases, count as settings even if the file reads them.

Others are ambiguous: MOMENTUM, for example, may belong to a batch norm.
"""
_CORE_SETTINGS = frozenset(
    {
        "model", "data", "target", "tokenizer", "loss", "metrics", "validation", "batch_size", "epochs", "optimizer",
        "learning_rate", "schedule", "warmup", "weight_decay", "betas", "momentum", "clip", "accumulation", "seed",
        "budget", "second_is_worth", "memory_mb", "region", "required_device", "patience",
    }
)  # fmt: skip
"""A variable that the file reads itself is refused only if it resembles one of these. The set never grows, since that
would refuse job files that have worked."""
_INEFFECTIVE_NAMES = {"replicas": "rename it to nodes", "device": "leave it out, or rename it to required_device"}
"""Names that have no effect in a job file, with a suggested fix."""


def own_variables(variables: Mapping[str, Any], source: FileSource) -> dict[str, Any]:
    """Return a file's global variables without limits, modules, private names and the variables of its loops."""
    loop_names = source.loop_names - source.bindings.keys()
    return {
        name: value
        for name, value in variables.items()
        if name[0] != "_" and name.lower() not in LIMITS and name not in loop_names
        if not isinstance(value, ModuleType)
    }


def settings_in(variables: Mapping[str, Any], source: FileSource) -> dict[str, Any]:
    """Return the settings among the `own_variables` of a job file.

    Raises LocalError for a name that resembles a setting but is not one, and warns about other unused names.
    """
    settings = {name: value for name, value in variables.items() if _is_setting(name, variables, source)}
    given = {SYNONYMS.get(key, key) for key in map(normal_key, settings)}
    for name, value in variables.items():
        if name in settings or isinstance(value, Optimizer | LRScheduler):
            continue
        field = f"{source.path}: {name}"
        is_read = name in source.read_names
        _check_trainer(value, field, is_read=is_read)
        if name not in _SETTINGS and not (is_read and name == "device"):  # Most programs move a model to theirs.
            _check_unused(name, value, field, _CORE_SETTINGS if is_read else _SETTINGS)
        if name in source.assigned_names and not is_read:
            meant = nearest(name, _SETTINGS | SYNONYMS.keys())
            if meant and SYNONYMS.get(meant, meant) not in given:
                raise LocalError(
                    "has no effect in a job file", field=field, fix=f"{meant}; or _{name} for your own use"
                )
            warn(f"{source.path}: nothing reads {name}: rename it to _{name}, or leave it out")
    return settings


def _is_setting(name: str, variables: Mapping[str, Any], source: FileSource) -> bool:
    key = normal_key(name)
    value = variables[name]
    if key not in _SETTINGS and key not in SYNONYMS and key not in UNSUPPORTED:
        return False
    if key in ("nodes", "rounds"):  # A graph network has nodes of its own, and many programs have rounds.
        is_beside_nodes = name == key and isinstance(variables.get("nodes"), _SCALAR)
        return isinstance(value, _SCALAR) and (is_beside_nodes or name not in source.read_names)
    if key == "gpus" and name in source.read_names:  # It may count this machine's GPUs, and be 0.
        return type(value) is int and value > 1
    return name not in source.read_names or _is_also_setting(name, key, variables, name in source.used_names)


def _is_also_setting(name: str, key: str, variables: Mapping[str, Any], is_used: bool) -> bool:
    """Return whether a variable that the file reads is also meant as a setting. Printing it is no use."""
    value = variables[name]
    setting = SYNONYMS.get(key, key)
    if key in UNSUPPORTED or (name != setting and setting in variables):
        return False  # The file has already used this value itself.
    if isinstance(value, Optimizer | LRScheduler):
        return True
    if setting in OPTIMIZER_SETTINGS and any(isinstance(item, Optimizer) for item in variables.values()):
        return False
    if setting in ("warmup", "schedule") and _has_scheduler(variables):
        return False
    if name in _DATA_OPTIONS:
        return _applies_to_data(name, variables)
    if name == "inputs":
        return isinstance(value, list | tuple) and all(isinstance(item, str) for item in value)
    if name.isupper() and not is_used and key not in _DATA_OPTIONS | {"inputs"}:
        return True
    if key in _COMMON_WORDS:
        return False
    return name == key or key in _CLEAR_IN_CAPITALS or key in SYNONYMS


def _applies_to_data(name: str, variables: Mapping[str, Any]) -> bool:
    """Return whether a data option fits the job's data. With a table, `size = 32` cannot be an image size."""
    if not isinstance(data := variables.get("data"), str | PathLike):
        return False
    if name == "size":
        return os.path.isdir(data)
    if name == "max_length":
        return variables.get("tokenizer") is not None
    return isinstance(variables[name], list | tuple) and all(isinstance(item, str) for item in variables[name])


def _has_scheduler(variables: Mapping[str, Any]) -> bool:
    return callable(variables.get("scheduler")) or any(isinstance(item, LRScheduler) for item in variables.values())


def _check_trainer(value: Any, field: str, *, is_read: bool) -> None:
    """Reject a Trainer, and a TrainingArguments that the file never reads, since both would be ignored."""
    rejected_classes = ("Trainer",) if is_read else ("Trainer", "TrainingArguments")
    for kind in type(value).__mro__:
        if kind.__module__.startswith("transformers.") and kind.__name__ in rejected_classes:
            fix = "remove it, and write its arguments as names of the file: num_train_epochs = 3"
            raise LocalError(f"is a {kind.__name__}, which is not used", field=field, fix=fix)


def _check_unused(name: str, value: Any, field: str, setting_names: Collection[str]) -> None:
    if not isinstance(value, _SCALAR) or not name.islower() or name in SYNONYMS:
        return
    if fix := _INEFFECTIVE_NAMES.get(name) or nearest(
        name, set(setting_names) - {"wait", "auto_preprocess", "skip_invalid"}
    ):
        raise LocalError("has no effect in a job file", field=field, fix=f"{fix}; or _{name} for your own use")

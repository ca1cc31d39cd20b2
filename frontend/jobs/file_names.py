"""Decides which top-level names of a job file are settings, and which are the file's own variables.

A setting that nobody reads is worse than an error, and a variable that is taken for a setting is as bad. The source
tells them apart: a name that the file never reads itself can only be meant for us.
"""

from __future__ import annotations

import ast
import os
from collections.abc import Collection, Mapping
from os import PathLike
from pathlib import Path
from types import ModuleType
from typing import Any

from torch.optim import Optimizer
from torch.optim.lr_scheduler import LRScheduler

from ...protocol.errors import LocalError
from .aliases import SYNONYMS, UNSUPPORTED
from .optimizers import OPTIMIZER_SETTINGS
from .recipe import warn
from .settings import JOB_NAMES, RECIPE_NAMES, nearest

_PLAIN = int | float | str
_OF_FILES = frozenset({"size", "max_length", "categorical"})  # settings for data that we read ourselves
_COMMON_WORDS = _OF_FILES | {"eps", "inputs", "scheduler", "dampening", "nesterov", "recipe", "opt", "optim"}
_COMMON_WORDS |= {"best", "report_to", "instalment"}
"""Settings whose names programs also use for other things."""
_CLEAR_IN_CAPITALS = frozenset({"epochs", "max_steps", "learning_rate", "batch_size", "weight_decay", "accumulation"})
"""In capitals only these and aliases are settings even if the file reads them; MOMENTUM may be that of a norm."""
_CORE = frozenset(
    {
        "model", "data", "target", "tokenizer", "loss", "metrics", "validation", "batch_size", "epochs", "optimizer",
        "learning_rate", "schedule", "warmup", "weight_decay", "betas", "momentum", "clip", "accumulation", "seed",
        "budget", "second_is_worth", "memory_mb", "region", "required_device", "patience",
    }
)  # fmt: skip
"""A variable that the file reads itself is refused only if it resembles one of these. The set never grows, since that
would refuse job files that have worked."""
_ELSEWHERE = {"replicas": "rename it to nodes", "device": "leave it out, or rename it to required_device"}
"""What no job file can say, and what to do about it."""


def settings_in(found: Mapping[str, Any], path: Path, terms: Collection[str]) -> dict[str, Any]:
    """The settings among the names that a file has left, `terms` included. Raises LocalError for a name that looks
    like one and is none, and warns of any other that nothing reads."""
    read, assigned = _names_in(path)
    known = {*JOB_NAMES, *RECIPE_NAMES, *terms}
    found = {name: value for name, value in found.items() if name[0] != "_" and not isinstance(value, ModuleType)}
    settings = {}
    for name, value in found.items():
        key = name.lower() if name.isupper() else name
        is_known = key in known or key in SYNONYMS or key in UNSUPPORTED
        if key in ("nodes", "rounds"):  # a graph network has nodes of its own, and many programs have rounds
            if name == key and isinstance(value, _PLAIN) and isinstance(found.get("nodes"), _PLAIN):
                settings[name] = value
            elif name in assigned - read:
                warn(f"{path}: nothing reads {name}: set nodes to a number, or rename it to _{name}")
        elif key == "gpus":  # many programs count their own
            if type(value) is int and name not in read:
                settings[name] = value
            elif name not in read:
                warn(f"{path}: nothing reads {name}: set gpus to a whole number, or rename it to _{name}")
            elif type(value) is int and value > 1:
                warn(f"{path}: the file reads {name} itself, so it is not a setting: pass --gpus {value} to use them")
        elif is_known and (name not in read or _is_also_setting(name, key, found)):
            settings[name] = value
    for name, value in found.items():
        if name not in known and name not in settings and name not in ("NODES", "ROUNDS", "GPUS"):
            _check_trainer(value, f"{path}: {name}", is_read=name in read)
            _check_unused(name, value, f"{path}: {name}", _CORE if name in read else known)
            if name in assigned - read:
                near = nearest(name, known | SYNONYMS.keys())
                warn(f"{path}: nothing reads {name}: rename it to {near or f'_{name}, or leave it out'}")
    _check_objects(found, settings, path)
    return settings


def _is_also_setting(name: str, key: str, found: Mapping[str, Any]) -> bool:
    """Whether a name that the file reads itself is meant for us too."""
    value = found[name]
    setting = SYNONYMS.get(key, key)
    if key in UNSUPPORTED or (name != setting and setting in found):
        return False  # the file has passed it on
    if isinstance(value, Optimizer | LRScheduler):
        return True
    if setting in OPTIMIZER_SETTINGS and any(isinstance(one, Optimizer) for one in found.values()):
        return False
    if setting in ("warmup", "schedule") and _has_scheduler(found):
        return False
    if name in _OF_FILES:
        return _applies_to_data(name, found)
    if name == "inputs":
        return isinstance(value, list | tuple) and all(isinstance(one, str) for one in value)
    if key in _COMMON_WORDS:
        return False
    return name == key or key in _CLEAR_IN_CAPITALS or key in SYNONYMS


def _applies_to_data(name: str, found: Mapping[str, Any]) -> bool:
    """`size = 32` beside a table is the width of a layer, and no size of pictures."""
    if not isinstance(data := found.get("data"), str | PathLike):
        return False
    if name == "size":
        return os.path.isdir(data)
    if name == "max_length":
        return found.get("tokenizer") is not None
    return isinstance(found[name], list | tuple) and all(isinstance(one, str) for one in found[name])


def _has_scheduler(found: Mapping[str, Any]) -> bool:
    return callable(found.get("scheduler")) or any(isinstance(one, LRScheduler) for one in found.values())


def _check_trainer(value: Any, field: str, *, is_read: bool) -> None:
    """A file may take settings out of a TrainingArguments itself; we read neither that nor a Trainer."""
    refused = ("Trainer",) if is_read else ("Trainer", "TrainingArguments")
    for kind in type(value).__mro__:
        if kind.__module__.startswith("transformers.") and kind.__name__ in refused:
            fix = "remove it, and write its arguments as names of the file: num_train_epochs = 3"
            raise LocalError(f"is a {kind.__name__}, which is not used", field=field, fix=fix)


def _check_unused(name: str, value: Any, field: str, known: Collection[str]) -> None:
    if not isinstance(value, _PLAIN) or not name.islower() or name in SYNONYMS:
        return
    if fix := _ELSEWHERE.get(name) or nearest(name, known):
        raise LocalError("has no effect in a job file", field=field, fix=f"{fix}; or _{name} for your own use")


def _check_objects(found: Mapping[str, Any], settings: Mapping[str, Any], path: Path) -> None:
    """An optimizer or a scheduler under a name of the file's own may have been meant for the training."""
    pair = settings.get("optimizers")
    given = [
        *settings.values(),
        *(pair if isinstance(pair, tuple | list) else ()),
        *map(_optimizer_of, settings.values()),
    ]
    if "recipe" in settings:
        given += [getattr(settings["recipe"], name, None) for name in ("optimizer", "scheduler")]
    for kind, setting in ((Optimizer, "optimizer"), (LRScheduler, "scheduler")):
        if not any(isinstance(one, kind) for one in given):
            for name in (name for name, value in found.items() if isinstance(value, kind)):
                warn(f"{path}: the training does not use {name}: rename it to {setting}, or _{name} for your own use")


def _optimizer_of(value: Any) -> Optimizer | None:
    return value.optimizer if isinstance(value, LRScheduler) else None


def _names_in(path: Path) -> tuple[set[str], set[str]]:
    """Those that its code reads anywhere, and those that a statement `name = …` at its top level assigns."""
    try:
        tree = ast.parse(path.read_bytes())
    except (SyntaxError, ValueError):  # a compiled file or an archive, which Python also runs
        return set(), set()
    read = {node.id for node in ast.walk(tree) if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load)}
    targets: list[ast.expr] = []
    for node in tree.body:
        if isinstance(node, ast.Assign):
            targets += node.targets
        elif isinstance(node, ast.AnnAssign):
            targets.append(node.target)
    return read, {target.id for target in targets if isinstance(target, ast.Name)}

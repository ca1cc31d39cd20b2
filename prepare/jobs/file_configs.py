"""Refuses a setting that a job file has only inside a dictionary, a class or its parsed arguments."""

from __future__ import annotations

import ast
from argparse import Namespace
from collections.abc import Mapping
from dataclasses import is_dataclass
from inspect import isfunction
from types import SimpleNamespace
from typing import Any

from torch.utils.data import DataLoader

from ...protocol.errors import LocalError
from ..spec.aliases import normal_key
from .aliases import setting_of
from .file_names import CLEAR_NAMES, is_held_by_object, settings_given_by
from .file_source import FileSource
from .recipe import Recipe


def check_configs(variables: Mapping[str, Any], settings: Mapping[str, Any], source: FileSource) -> None:
    """Raise LocalError for such a setting if the job lacks it. One that is only in a loaded file does not count."""
    given = settings_given_by(settings)
    for loss in (
        value.__code__ for name, value in settings.items() if setting_of(name) == "loss" and isfunction(value)
    ):
        given |= {"weight_decay"} & {str(word).lower() for word in (*loss.co_names, *loss.co_consts)}  # as an L2 term
    given |= {"batch_size"} if any(isinstance(value, DataLoader) for value in settings.values()) else set()
    for name in () if "recipe" in given else sorted(variables.keys() - settings.keys()):
        for key, value in _entries_of(variables[name]).items():
            if not isinstance(key, str) or normal_key(key) not in CLEAR_NAMES | {"max_cost"}:
                continue
            setting = setting_of(key)
            matters = type(value) in (int, float) and value > 0 and value != getattr(Recipe(), setting, None)
            if (
                matters
                and setting not in given
                and not is_held_by_object(setting, settings)
                and _is_written(key, source)
            ):
                path = f'{name}["{key}"]' if isinstance(variables[name], dict) else f"{name}.{key}"
                fix = f"add {normal_key(key)} = {path} to the file, or rename {name} to _{name} for your own use"
                raise LocalError("does not reach the job", field=f"{source.path}: {path}", fix=fix)


def _entries_of(config: Any) -> Mapping[Any, Any]:
    if type(config) is dict:
        return config
    is_instance = isinstance(config, Namespace | SimpleNamespace) or is_dataclass(config)
    return getattr(config, "__dict__", {}) if is_instance or type(config) is type else {}


def _is_written(key: str, source: FileSource) -> bool:
    """Return whether the source has a key as a name, a keyword, a string or a flag."""
    words = (getattr(node, field, None) for node in ast.walk(source.tree) for field in ("id", "arg", "value"))
    return any(isinstance(word, str) and word.lstrip("-").replace("-", "_") == key for word in words)

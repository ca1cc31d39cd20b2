"""Refuses a setting that a job file has only inside a dictionary, a class or its parsed arguments."""

from __future__ import annotations

import ast
from argparse import Namespace
from collections.abc import Collection, Mapping
from dataclasses import is_dataclass
from types import SimpleNamespace
from typing import Any

from torch.optim import Optimizer
from torch.utils.data import DataLoader

from ...protocol.errors import LocalError
from ..spec.aliases import normal_key
from .aliases import SYNONYMS
from .file_source import FileSource

_GIVEN_BY: Mapping[str, tuple[str, ...]] = {
    "epochs": ("epochs", "max_steps"),
    "max_steps": ("epochs", "max_steps"),
    "batch_size": ("batch_size",),
    "learning_rate": ("learning_rate",),
    "max_cost": ("max_cost",),
}
"""The settings whose names mean nothing else, each with the settings of a job that stand in for it."""


def check_configs(
    variables: Mapping[str, Any], settings: Mapping[str, Any], terms: Collection[str], source: FileSource
) -> None:
    """Raise LocalError for such a setting if the job lacks it. One that is only in a loaded file does not count."""
    given = {_setting_of(name) for name in (*settings, *terms)}
    if "recipe" in given:
        return
    if any(isinstance(value, Optimizer | tuple) for name, value in settings.items() if "optim" in name.lower()):
        given.add("learning_rate")
    if any(isinstance(value, DataLoader) for value in settings.values()):
        given.add("batch_size")
    for name, config in variables.items():
        keys = () if name in settings else _keys_of(config)
        for key in (key for key in keys if isinstance(key, str) and _setting_of(key) in _GIVEN_BY):
            is_dict = isinstance(config, dict)
            value = config[key] if is_dict else getattr(config, key)
            setting = _setting_of(key)
            is_missing = given.isdisjoint(_GIVEN_BY[setting]) and type(value) in (int, float) and value > 0
            if is_missing and _is_written(key, source):
                path = f'{name}["{key}"]' if is_dict else f"{name}.{key}"
                fix = f"add {setting} = {path} to the file, or rename {name} to _{name} for your own use"
                raise LocalError("does not reach the job", field=f"{source.path}: {path}", fix=fix)


def _setting_of(name: str) -> str:
    return SYNONYMS.get(normal_key(name), normal_key(name))


def _keys_of(config: Any) -> Collection[Any]:
    if type(config) is dict:
        return config.keys()
    is_instance = isinstance(config, Namespace | SimpleNamespace) or is_dataclass(config)
    return getattr(config, "__dict__", {}).keys() if is_instance or type(config) is type else ()


def _is_written(key: str, source: FileSource) -> bool:
    """Return whether the source has a key as a name, a keyword, a string or a flag."""
    words = (getattr(node, field, None) for node in ast.walk(source.tree) for field in ("id", "arg", "value"))
    return any(isinstance(word, str) and word.lstrip("-").replace("-", "_") == key for word in words)

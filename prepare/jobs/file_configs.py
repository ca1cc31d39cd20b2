"""Refuses a setting that a job file has only inside a dictionary, a class or its parsed arguments."""

from __future__ import annotations

import ast
from argparse import Namespace
from collections.abc import Iterator, Mapping
from dataclasses import is_dataclass
from inspect import isfunction
from types import SimpleNamespace
from typing import Any

from torch.utils.data import DataLoader

from ...protocol.errors import LocalError
from ...scheduler.buyer.terms import LIMITS, TERMS
from ..spec.aliases import normal_key
from .aliases import setting_of
from .file_limits import has_type
from .file_names import CLEAR_NAMES, is_held_by_object, settings_given_by
from .file_source import FileSource
from .recipe import Recipe

_NESTING_MAX = 3  # as in config["training"]["optimizer"]["lr"]


def check_configs(
    variables: Mapping[str, Any], settings: Mapping[str, Any], source: FileSource, *, is_for_training: bool
) -> None:
    """Raise LocalError for such a setting if the job lacks it. One that is only in a loaded file does not count."""
    only_limits = not is_for_training or "recipe" in map(setting_of, settings)
    given = settings_given_by([*settings, *(CLEAR_NAMES if only_limits else ())])
    written_keys = _written_keys(source)
    given |= {"batch_size"} if any(isinstance(value, DataLoader) for value in settings.values()) else set()
    for loss in (value for name, value in settings.items() if setting_of(name) == "loss" and isfunction(value)):
        words = (*loss.__code__.co_names, *loss.__code__.co_consts)
        given |= {"weight_decay"} & {str(word).lower() for word in words}  # It is the loss's own L2 term.
    for name in sorted(variables.keys() - settings.keys()):
        for path, key, value in _entries_of(variables[name], name, _NESTING_MAX):
            meant = _name_meant_by(normal_key(key), value) if key in written_keys else ""
            if meant and setting_of(meant) not in given and not is_held_by_object(setting_of(meant), settings):
                fix = f"add {meant} = {path} to the file, or rename {name} to _{name} for your own use"
                raise LocalError("does not reach the job", field=f"{source.path}: {path}", fix=fix)


def _name_meant_by(key: str, value: Any) -> str:
    """Return the name under which an entry would change the job, or "" if it may mean something else."""
    if key in LIMITS:
        return TERMS[key].name if has_type(TERMS[key].name, value) and value else ""
    name = "epochs" if key == "epoch" else key
    is_setting = name in CLEAR_NAMES and type(value) in (int, float) and value > 0
    return name if is_setting and value != getattr(Recipe(), setting_of(name), None) else ""


def _entries_of(config: Any, path: str, depth: int) -> Iterator[tuple[str, str, Any]]:
    """Yield the expression, the key and the value of each entry of a config, and of the configs in it."""
    is_dict = type(config) is dict
    has_fields = isinstance(config, Namespace | SimpleNamespace) or is_dataclass(config) or type(config) is type
    entries = config if is_dict else getattr(config, "__dict__", {}) if has_fields else {}
    for key, value in entries.items() if depth else ():
        if isinstance(key, str) and not key.startswith("_"):
            entry_path = f'{path}["{key}"]' if is_dict else f"{path}.{key}"
            yield entry_path, key, value
            yield from _entries_of(value, entry_path, depth - 1)


def _written_keys(source: FileSource) -> set[str]:
    """Return the keys that the source has as a name, a keyword, a string or a flag.

    Checkpoints and records have keys such as "epoch" and "region" too, so those do not count as in `row["region"]`.
    """
    nodes = list(ast.walk(source.tree))
    lookups = {node.slice for node in nodes if isinstance(node, ast.Subscript) and isinstance(node.ctx, ast.Load)}
    return {
        word.lstrip("-").replace("-", "_")
        for node in nodes
        for word in (getattr(node, field, None) for field in ("id", "arg", "value"))
        if isinstance(word, str) and (node not in lookups or word in CLEAR_NAMES | {"max_cost"})
    }

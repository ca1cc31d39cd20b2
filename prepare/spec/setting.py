"""Defines `Setting`, the declaration of one field of a spec, and the marker for defaults in Python signatures."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from typing import Any

from ...common.options import Heading
from .value_types import ValueType

TABLES = ("lora", "training", "terms")
_TABLE_OF_GROUP = {Heading.DATA: "", Heading.OUTPUT: "", Heading.LORA: "lora", Heading.TRAINING: "training"}


@dataclass(frozen=True, slots=True, eq=False)
class Setting:
    """Declares the type, range, default, help text, group and aliases of a setting."""

    type: ValueType
    help: str
    _: KW_ONLY
    group: Heading = Heading.TRAINING
    default: Any = None  # None if there is no fixed default.
    default_text: str = ""  # Describes the default in words.
    default_applies: Callable[[Any], bool] | None = None
    """Takes a spec, and says whether giving the default is the same as leaving the setting out. None means always."""
    is_default_implicit: bool = False  # Giving the default says more than leaving it out, so it is never written out.
    follows: tuple[str, ...] = ()  # The settings on which the default depends.
    aliases: tuple[str, ...] = ()
    flag_alias: str = ""  # The alias that `--help` shows.
    metavar: str | None = None
    is_required: bool = False
    is_path: bool = False  # A text value may name a file, a folder or a stored dataset of this machine.
    is_local: bool = False  # It acts on the buyer's machine, so a remote caller cannot give it.
    takes_objects: bool = False  # In Python it may also be an object, which no spec can hold.

    @property
    def table(self) -> str:
        """The table of a settings file in which this setting is written, or "" for the top level."""
        return _TABLE_OF_GROUP.get(self.group, "terms")


class Default:
    """Marks the default value of an argument, which an alias may replace without a conflict."""


def default(value: int | float | str) -> Any:
    """Return `value` marked as a default, so that `only_given` can distinguish it from an explicit argument."""
    return type(type(value).__name__, (type(value), Default), {})(value)


def only_given(**arguments: Any) -> dict[str, Any]:
    """Return the arguments that the caller passed, dropping those still marked by `default`."""
    return {name: value for name, value in arguments.items() if not isinstance(value, Default)}

"""The table of extensions, through which the core reaches optional features without importing them.

Where an extension may act, the core defines an interface as a base class. An extension subclasses it, and names that
subclass in its `declaration.py`. Such a subclass is a *part*:

    # The core
    for checks in parts(DoctorChecks): ...

    # extensions/scripts/declaration.py
    EXTENSION = Extension(parts={"DoctorChecks": "cyxnode.extensions.scripts.provider.checks:ScriptChecks"})

A declaration holds only text, so a part's module is imported when the core first asks for its interface.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cache
from importlib import import_module
from typing import Any, NamedTuple, TypeVar, cast

from ..protocol.errors import LocalError

EXTENSIONS: tuple[str, ...] = ("extensions.serving", "extensions.scripts", "extensions.ray", "gateway")
"""The packages that have a `declaration.py`. The core works if this table is empty."""

Part = TypeVar("Part")


class TopCommand(NamedTuple):
    """A command directly below `cyxnode`. The help lists it above the core's command `before`."""

    target: str  # "module:name"
    summary: str
    before: str


class Extension(NamedTuple):
    """All that an extension adds to the core."""

    kinds: tuple[str, ...] = ()
    """The job kinds that it buys and sells. Their messages and properties are in `protocol/`, for every node."""
    commands: Mapping[str, TopCommand] = {}
    parts: Mapping[str, str] = {}
    """The "module:class" of each part, by the name of its interface."""


def declarations() -> list[Extension]:
    return [import_module(f"cyxnode.{package}.declaration").EXTENSION for package in EXTENSIONS]


def load(target: str) -> Any:
    """Import the object that a "module:name" refers to."""
    module, _, name = target.partition(":")
    return getattr(import_module(module), name)


def parts(interface: Callable[[], Part]) -> list[Part]:
    """Return the parts of all extensions that implement an interface."""
    return [part for extension in declarations() if (part := _part_of(extension, interface)) is not None]


def part_for_kind(interface: Callable[[], Part], kind: str) -> Part | None:
    """Return the part that handles a kind of job, or None if the core's own code does."""
    return next((_part_of(extension, interface) for extension in declarations() if kind in extension.kinds), None)


def required_part(interface: Callable[[], Part]) -> Part:
    """Return the part without which a request cannot be met. Raises LocalError if no extension has it."""
    for part in parts(interface):
        return part
    fix = "install cyxnode with all its extensions"
    raise LocalError(f"no extension of this installation provides {interface.__name__}", field="cyxnode", fix=fix)


def _part_of(extension: Extension, interface: Callable[[], Part]) -> Part | None:
    target = extension.parts.get(interface.__name__)
    return None if target is None else cast("Part", _instance(target))


@cache
def _instance(target: str) -> object:
    return load(target)()

"""Adds the commands, flags and JSON keys of release 0.1.0 to the current commands, hidden from the help.

A module is imported only when a command that it extends is called. Where releases 0.1.0 and 0.2.0 gave one name
different meanings, the meaning of 0.2.0 applies.
"""

from __future__ import annotations

from functools import cache
from importlib import import_module

import click

_MODULES = {name: name for name in ("chain", "job", "market", "sim", "submit", "wallet")} | {
    "demo": "submit", "run": "node", "up": "node",
}  # fmt: skip
"""Maps a top-level command to the module that defines `extend_<command>`."""


@cache
def extend(name: str, command: click.Command) -> None:
    """Add the features of release 0.1.0 to the top-level command `name`. A second call does nothing."""
    if name in _MODULES:
        getattr(import_module(f".{_MODULES[name]}", __name__), f"extend_{name}")(command)

"""The commands, flags and JSON keys of release 0.1.0, added to today's commands and hidden from `--help`.

Each module extends the command of its name, and is imported only when that command is called. Where releases 0.1.0 and
0.2.0 give one name two meanings, that of 0.2.0 holds.
"""

from __future__ import annotations

from functools import cache
from importlib import import_module

import click

_MODULES = {name: name for name in ("chain", "job", "models", "sim", "submit", "wallet")} | {
    "demo": "submit", "market": "models", "run": "node", "up": "node",
}  # fmt: skip


@cache
def extend(name: str, command: click.Command) -> None:
    """Add to the top-level command `name` what release 0.1.0 had in it. A second call does nothing."""
    if name in _MODULES:
        getattr(import_module(f".{_MODULES[name]}", __name__), f"extend_{name}")(command)

"""Writes the cyxnode commands that a fix suggests.

While the doctor's checks run, a command is written so that it can be pasted: with this installation's path, and with
the options that name the examined node. Tasks and threads inherit that setting.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar

COMMAND_WRITER: ContextVar[Callable[[str], str]] = ContextVar("command_writer", default="cyxnode {}".format)


def cyxnode_command(name: str) -> str:
    """Return the command line that starts the command with this name, such as "wallet stake"."""
    return COMMAND_WRITER.get()(name)

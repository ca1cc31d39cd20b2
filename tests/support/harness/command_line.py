"""Commands of cyxnode in this process: what they print, how they end, and how they refuse."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import NamedTuple

SETTINGS = ("KEY", "RPC", "PROGRAM", "BOOTSTRAP", "LOG_LEVEL", "LOG_FORMAT")
"""Of the developer's own environment, which no test may see."""


class Ended(NamedTuple):
    """The exit code and output of a finished command."""

    code: int
    out: str
    err: str


Command = Callable[..., Ended]  # runs `cyxnode ARGUMENTS`: the fixture `command`


def without_phases(stderr: str) -> list[str]:
    """Return the lines that do not announce a phase of preparing a job."""
    return [line for line in stderr.strip().splitlines() if not re.match(r" *[\d.:]+( s)?  preparing  ", line)]


def refused(ended: Ended, field: str, text: str = "", code: int = 2) -> None:
    """A refusal: one line that names the field and a fix, and nothing on standard output."""
    (line,) = (line for line in without_phases(ended.err) if not line.startswith("note: "))
    assert line.startswith(f"error: {field}: "), line
    assert "(fix: " in line and line.endswith(")"), line
    assert text in line, line
    assert (ended.code, ended.out) == (code, "")

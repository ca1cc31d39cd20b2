"""The options of uv's commands, read from its own help, so that each release of uv gets the ones that it has."""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from typing import NamedTuple

from .uv import find_uv

_ENTRY_START = re.compile(r"(?m)^(?=  -\w, --| {6}--)")
_ENTRY = re.compile(r" *(?:(-\w), )?(--[\w-]+)( <)?")
_VARIABLE = re.compile(r"\[env:\s+`?(UV_\w+)")


class UvOption(NamedTuple):
    name: str  # the long one
    takes_value: bool
    variable: str  # The environment variable that sets it too, or "".


@cache
def options_of(*command: str) -> dict[str, UvOption]:
    """Return the options of a command such as `pip install`, by their long and their short names."""
    text = subprocess.run([find_uv(), *command, "--help"], capture_output=True, text=True, check=False).stdout
    options = {}
    for entry in _ENTRY_START.split(text):
        if match := _ENTRY.match(entry):
            option = UvOption(match[2], bool(match[3]), "".join(_VARIABLE.findall(entry)[:1]))
            options |= dict.fromkeys(filter(None, match.group(1, 2)), option)
    return options


def taken_by(command: Sequence[str], words: Sequence[str]) -> list[str]:
    """Return those of words such as `--index=URL` that a command of uv has."""
    return [word for word in words if word.partition("=")[0] in options_of(*command)]


@contextmanager
def as_variables(words: Sequence[str]) -> Iterator[None]:
    """Give the values of `uv run`'s options to each uv that is started meanwhile, so that it uses the same indexes."""
    values = dict[str, list[str]]()
    for word in taken_by(["run"], words):
        name, _, value = word.partition("=")
        if value and (variable := options_of("run")[name].variable):
            values.setdefault(variable, []).append(value)
    earlier = {variable: os.environ[variable] for variable in values if variable in os.environ}
    os.environ |= {name: ("," if name == "UV_FIND_LINKS" else " ").join(each) for name, each in values.items()}
    try:
        yield
    finally:
        for variable in values:
            del os.environ[variable]
        os.environ |= earlier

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

_PIP_SPELLINGS = {
    "--no-binary": "--no-binary=:all:",
    "--no-binary-package": "--no-binary",
    "--no-build-package": "--only-binary",
}
_PATH_OPTIONS = (
    *("--index", "--default-index", "--index-url", "--extra-index-url", "--find-links"),
    *("--cache-dir", "--config-file"),
)


class UvOption(NamedTuple):
    name: str  # the long one
    takes_value: bool
    variable: str  # The environment variable that sets it too, or "".


@cache
def options_of(*command: str) -> dict[str, UvOption]:
    """Return the options of a command such as `pip install`, by their long and their short names."""
    text = subprocess.run([find_uv(), *command, "--help"], capture_output=True, text=True, check=False).stdout
    options = dict[str, UvOption]()
    for entry in _ENTRY_START.split(text):
        if match := _ENTRY.match(entry):
            option = UvOption(match[2], bool(match[3]), "".join(_VARIABLE.findall(entry)[:1]))
            options |= dict.fromkeys(filter(None, match.group(1, 2)), option)
    return options


def taken_by(command: Sequence[str], words: Sequence[str]) -> list[str]:
    """Return those of words such as `--index=URL` that a command of uv has, as that command spells them."""
    if command[0] == "pip":
        parts = (word.partition("=") for word in words)
        words = [_PIP_SPELLINGS.get(name, name) + equals + value for name, equals, value in parts]
    return [word for word in words if word.partition("=")[0] in options_of(*command)]


def with_absolute_path(word: str) -> str:
    """Return an option such as `--find-links=wheels` so that it means the same in another folder."""
    name, _, value = word.partition("=")
    return f"{name}={os.path.abspath(value)}" if name in _PATH_OPTIONS and os.path.exists(value) else word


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

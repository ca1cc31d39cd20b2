"""Ways to add to a click command from outside: hidden flags, a wrapper around its callback, and further JSON keys."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager, redirect_stdout
from functools import partial
from typing import Any, TextIO, cast

import click
from click.core import ParameterSource

from ...client.profile import Profile
from ...common.options import DeclaredOption, FormerOption
from ...protocol.stored import FIRST_RELEASE

Json = dict[str, Any]
Callback = Callable[..., Any]


def warn(text: str) -> None:
    click.echo(f"warning: {text}", err=True)


def note(text: str) -> None:
    click.echo(f"note: {text}", err=True)


def is_given(name: str) -> bool:
    """Whether a flag, a variable or a settings file has set this parameter of the running command."""
    return click.get_current_context().get_parameter_source(name) not in (None, ParameterSource.DEFAULT)


def profile_of(parameters: Json) -> Profile:
    return Profile(*(parameters[name] for name in ("home", "name", "key", "rpc", "program")))


def subcommand(group: click.Command, name: str) -> click.Command:
    assert isinstance(group, click.Group)
    return group.commands[name]


def parameter(command: click.Command, name: str) -> click.Parameter:
    return next(one for one in command.params if one.name == name)


def add_option(command: click.Command, flag: str, **attrs: Any) -> None:
    """A hidden option. A wrapper (see `wrap`) has to take its value."""
    command.params.append(click.Option([flag], hidden=True, **attrs))


def add_removed_option(command: click.Command, flag: str, instead: str, **attrs: Any) -> None:
    """A hidden option whose mechanism is gone. Whoever gives it is told what happens `instead`."""

    def tell(_: click.Context, option: click.Parameter, __: object) -> None:
        if is_given(option.name):
            warn(f"{flag} of release {FIRST_RELEASE} has no effect: {instead}")

    add_option(command, flag, expose_value=False, callback=tell, **attrs)


def add_former_name(command: click.Command, name: str, flag: str) -> None:
    """`flag`, and its key in `config.toml`, set the option `name`."""
    current = parameter(command, name)
    assert isinstance(current, DeclaredOption)
    current.former += (flag,)
    kind: Json = {"is_flag": True} if current.is_flag else {"type": current.type, "default": current.default}
    command.params.append(FormerOption([flag], hidden=True, expose_value=False, **kind))


def make_optional(command: click.Command, name: str) -> None:
    """An argument that release 0.1.0 did not have. `--help` still shows it as required."""
    argument = parameter(command, name)
    argument.required, argument.metavar = False, name.upper()


def wrap(command: click.Command, wrapper: Callback) -> None:
    """Run `wrapper(proceed, **parameters)` in place of the command's callback, which is `proceed`."""
    command.callback = partial(wrapper, command.callback)


def add_keys(command: click.Command, old_keys: Callable[[Json], Json]) -> None:
    """With --json, add `old_keys(printed)` to each object that the command prints."""

    def with_keys(proceed: Callback, **parameters: Any) -> Any:
        if not parameters["as_json"]:
            return proceed(**parameters)
        with _filtered(old_keys):
            return proceed(**parameters)

    wrap(command, with_keys)


def merged(today: Json, old: Json) -> Json:
    """Today's value wins. Objects, and lists of objects, that both have are merged in the same way."""
    found = dict(today)
    for key, value in old.items():
        if key not in today:
            found[key] = value
        elif isinstance(value, dict) and isinstance(today[key], dict):
            found[key] = merged(today[key], value)
        elif isinstance(value, list) and isinstance(today[key], list) and all(isinstance(one, dict) for one in value):
            found[key] = [merged(*pair) for pair in zip(today[key], value, strict=True)]
    return found


def _filtered(old_keys: Callable[[Json], Json]) -> AbstractContextManager[object]:
    return redirect_stdout(cast(TextIO, _JsonLines(sys.stdout, old_keys)))


class _JsonLines:
    """Standard output, which adds keys to each JSON object. `click.echo` writes a line with one call."""

    def __init__(self, stream: TextIO, old_keys: Callable[[Json], Json]) -> None:
        self._stream = stream
        self._old_keys = old_keys

    def write(self, text: str) -> int:
        if not (isinstance(text, str) and text.startswith("{") and text.endswith("}\n")):
            return self._stream.write(text)
        printed = json.loads(text)
        self._stream.write(json.dumps(merged(printed, self._old_keys(printed))) + "\n")
        return len(text)

    def __getattr__(self, name: str) -> Any:
        if name == "buffer":  # click would write past this filter, if it disliked the encoding
            raise AttributeError(name)
        return getattr(self._stream, name)

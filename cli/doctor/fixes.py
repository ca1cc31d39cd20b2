"""Writes the commands in a fix for this installation, and for the identity and network that were examined."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

import click

from ...common.commands import COMMAND_WRITER
from ...common.hints import cyxnode_program

CARRIED_OPTIONS = ("home", "name", "key", "rpc", "program")
OPTIONS_BY_COMMAND = {
    "chain deploy": ("home", "rpc"),
    "doctor": CARRIED_OPTIONS,
    "keygen": ("home", "name", "key"),
    "run": CARRIED_OPTIONS,
    "up": CARRIED_OPTIONS,
    "wallet stake": CARRIED_OPTIONS,
}
"""What each suggested command accepts. Importing the commands to find out would stall the checks that measure time."""
_LOCAL_NETWORK_OPTIONS = ("home", "name", "key")  # `up --local` refuses those that name another network.


def given_options(context: click.Context | None) -> dict[str, str]:
    """Return those CARRIED_OPTIONS that were given on the command line.

    Values from the environment or a settings file are left out, since the suggested command reads them itself.
    """
    if context is None:
        return {}
    command_line = click.core.ParameterSource.COMMANDLINE
    return {
        name: str(context.params[name])
        for name in CARRIED_OPTIONS
        if context.get_parameter_source(name) is command_line
    }


@contextmanager
def runnable_fixes(options: Mapping[str, str]) -> Iterator[None]:
    """Make the commands ready to paste in all fixes that are created within this context.

    They get the executable's path if necessary, and those of `options` that they accept.
    """
    program = cyxnode_program()

    def write(name: str) -> str:
        accepted = _LOCAL_NETWORK_OPTIONS if name == "up --local" else OPTIONS_BY_COMMAND.get(name, ())
        arguments = [f"--{option} {shlex.quote(value)}" for option, value in options.items() if option in accepted]
        return " ".join([program, name, *arguments])

    token = COMMAND_WRITER.set(write)
    try:
        yield
    finally:
        COMMAND_WRITER.reset(token)

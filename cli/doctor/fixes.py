"""Rewrites the commands in a fix for this installation, and for the identity and network that were examined."""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping

import click

from ...common.hints import cyxnode_program

CARRIED_OPTIONS = ("home", "name", "key", "rpc", "program")
_COMMAND = re.compile(r"(?<![\w/.-])cyxnode ((?:(?:wallet|chain) )?[a-z]+)")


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


def runnable(fix: str, options: Mapping[str, str]) -> str:
    """Make each `cyxnode COMMAND` in `fix` ready to paste.

    This adds the executable's path if necessary, and those of `options` that the command accepts.
    """
    context = click.get_current_context(silent=True)

    def complete(match: re.Match[str]) -> str:
        command: click.Command | None = context.find_root().command if context else None
        for word in match[1].split():
            command = command.get_command(click.Context(command), word) if isinstance(command, click.Group) else None
        if command is None:
            return match[0]
        flags = {flag for parameter in command.params for flag in parameter.opts}
        arguments = [f"--{name} {shlex.quote(value)}" for name, value in options.items() if f"--{name}" in flags]
        return " ".join([cyxnode_program(), match[1], *arguments])

    return _COMMAND.sub(complete, fix)

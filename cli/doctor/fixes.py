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
    """Those of CARRIED_OPTIONS that were typed. Other commands find the environment and config files themselves."""
    if context is None:
        return {}
    typed = click.core.ParameterSource.COMMANDLINE
    return {name: str(context.params[name]) for name in CARRIED_OPTIONS if context.get_parameter_source(name) is typed}


def runnable(fix: str, options: Mapping[str, str]) -> str:
    """Each `cyxnode COMMAND` gets the program's path if it needs one, and those of `options` that it takes."""
    context = click.get_current_context(silent=True)

    def complete(match: re.Match[str]) -> str:
        command: click.Command | None = context.find_root().command if context else None
        for word in match[1].split():
            command = command.get_command(click.Context(command), word) if isinstance(command, click.Group) else None
        if command is None:
            return match[0]
        flags = {flag for parameter in command.params for flag in parameter.opts}
        carried = [f"--{name} {shlex.quote(value)}" for name, value in options.items() if f"--{name}" in flags]
        return " ".join([cyxnode_program(), match[1], *carried])

    return _COMMAND.sub(complete, fix)

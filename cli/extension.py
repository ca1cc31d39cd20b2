"""The interface through which an extension adds subcommands and hints to the core's commands."""

from __future__ import annotations

from functools import cache

import click

from ..common.extensions import parts


class CommandExtension:
    """Every command loads all implementations of this, so their modules import nothing heavy."""

    def extend(self, name: str, command: click.Command) -> None:
        """Add subcommands or options to the command `cyxnode NAME`."""

    def adapter_hints(self, folder: str, run_name: str) -> list[str]:
        """Return the lines that tell a buyer what to do next with an adapter. They use its `run_name`, if any."""
        return []


@cache
def extend_command(name: str, command: click.Command) -> None:
    """Let all extensions add to a top-level command. A second call does nothing."""
    for extension in parts(CommandExtension):
        extension.extend(name, command)


def adapter_hints(folder: str, run_name: str = "") -> list[str]:
    return [line for extension in parts(CommandExtension) for line in extension.adapter_hints(folder, run_name)]

"""Adds the subcommands that only script jobs have."""

from __future__ import annotations

import click

from ..extension import CommandExtension


class ScriptCommands(CommandExtension):
    def extend(self, name: str, command: click.Command) -> None:
        if name == "submit" and isinstance(command, click.Group):
            from .script import submit_script

            command.add_command(submit_script)
        if name == "job" and isinstance(command, click.Group):
            from ..job.discard import discard
            from ..job.logs import logs
            from ..job.sync import sync

            for subcommand in (logs, sync, discard):
                command.add_command(subcommand)

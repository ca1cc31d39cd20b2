"""Adds the subcommands that only script jobs have."""

from __future__ import annotations

import click

from ....cli.extension import CommandExtension


class ScriptCommands(CommandExtension):
    def extend(self, name: str, command: click.Command) -> None:
        if name == "submit" and isinstance(command, click.Group):
            from .submit import submit_script

            command.add_command(submit_script)
        if name == "job" and isinstance(command, click.Group):
            from .file_list import list_files
            from .logs import logs
            from .sync import sync

            for subcommand in (list_files, logs, sync):
                command.add_command(subcommand)

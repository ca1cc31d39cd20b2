"""Lists the commands that need Linux, and provides a placeholder for them on other systems."""

from __future__ import annotations

import click

from ..common.platforms import needs_linux

LINUX_COMMANDS = {"demo", "up", "down", "pause", "resume", "evict", "run", "bootstrap", "doctor", "sim"}
LINUX_SUBCOMMANDS = {"chain": ("run",), "network": ("create", "run", "stop")}


class LinuxOnlyCommand(click.Command):
    """A placeholder that always fails with "needs Linux". The real command may not even be importable."""

    def __init__(self, *path: str) -> None:
        super().__init__(path[-1], help="Needs Linux.")
        self.refusal = needs_linux(f"`cyxnode {' '.join(path)}`")

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        raise self.refusal


def replace_linux_subcommands(name: str, command: click.Command) -> None:
    for subcommand in LINUX_SUBCOMMANDS.get(name, ()):
        assert isinstance(command, click.Group)
        command.add_command(LinuxOnlyCommand(name, subcommand))

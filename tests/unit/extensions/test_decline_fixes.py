"""The fix for a declined job names only commands and flags that the core or an extension offers."""

import re

import click

from cyxnode.cli.help import option_groups
from cyxnode.cli.main import cli
from cyxnode.scheduler.contract.decline_text import DECLINES


def _visible_commands(command=cli, path="cyxnode"):
    yield path, command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            if not (subcommand := command.get_command(context, name)).hidden:
                yield from _visible_commands(subcommand, f"{path} {name}")


def test_every_flag_and_command_in_a_fix_is_shown_by_the_help():
    commands = dict(_visible_commands())
    groups = [
        group
        for path, command in commands.items()
        for group in option_groups(command, click.Context(command), path.removeprefix("cyxnode ")).values()
    ]
    flags = {max(option.opts, key=len) for group in groups for option in group}
    steps = " ".join(f"{text.buyer} {text.owner}" for text in DECLINES.values())
    for flag in re.findall(r"--[a-z-]+", steps):
        assert flag in flags
    for command in re.findall(r"`(cyxnode(?: [a-z]+)+)", steps):
        assert command in commands and not isinstance(commands[command], click.Group)

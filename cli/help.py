"""Lays out `--help`: a command with many options lists them under headings (see `common.options.grouped`)."""

from __future__ import annotations

from functools import partial

import click

from ..common.options import Heading, heading_of

FLAT_OPTIONS_MAX = 10  # a command with no more than these lists them without headings


def option_groups(command: click.Command, ctx: click.Context) -> dict[Heading, list[click.Option]]:
    """The options that a command shows, by heading, in the order of the help."""
    options = [one for one in command.get_params(ctx) if isinstance(one, click.Option) and not one.hidden]
    groups = {heading: [one for one in options if heading_of(one) is heading] for heading in Heading}
    return {heading: members for heading, members in groups.items() if members and heading is not Heading.UNLISTED}


def use_headings(command: click.Command) -> None:
    """Give this layout to a command and its subcommands, so that none of them has to ask for it."""
    command.format_options = partial(_format_options, command)  # type: ignore[method-assign]
    if isinstance(command, click.Group):
        for inner in command.commands.values():
            use_headings(inner)


def _format_options(command: click.Command, ctx: click.Context, formatter: click.HelpFormatter) -> None:
    groups = option_groups(command, ctx)
    if len(shown := [one for members in groups.values() for one in members]) <= FLAT_OPTIONS_MAX:
        groups = {Heading.OPTIONS: shown}
    for heading, members in groups.items():
        with formatter.section(heading.value):
            formatter.write_dl([record for one in members if (record := one.get_help_record(ctx))])
    if isinstance(command, click.Group):
        command.format_commands(ctx, formatter)

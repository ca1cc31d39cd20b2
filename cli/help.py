"""Lays out the help of commands.

`--help` lists all options, under headings if there are many (see `common.options.grouped`). For the commands in
`ESSENTIAL_OPTIONS`, `-h` lists only the options that most people need. For all others, it is the same as `--help`.

Most commands take the options of the connection, such as `--rpc`, and joining a network sets them. So only
`cyxnode config --help` lists them, and a command's own help has those that are essential to it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import click

from ..common.options import Heading, heading_of
from .essential_options import ESSENTIAL_OPTIONS

FLAT_OPTIONS_MAX = 10  # A command with at most this many options lists them without headings.
CONNECTION_HINT = "`cyxnode config --help` lists the connection options, such as --rpc."


def option_groups(command: click.Command, ctx: click.Context, path: str) -> dict[Heading, list[click.Option]]:
    """Return the options that `--help` shows for the command at `path`, grouped by heading and in display order."""
    essential_flags = set(ESSENTIAL_OPTIONS.get(path, "").split())
    groups: dict[Heading, list[click.Option]] = {heading: [] for heading in Heading if heading is not Heading.UNLISTED}
    for option in command.get_params(ctx):
        heading = heading_of(option)
        is_listed_elsewhere = heading is Heading.CONNECTION and essential_flags.isdisjoint(option.opts)
        if isinstance(option, click.Option) and heading in groups and not (option.hidden or is_listed_elsewhere):
            groups[heading].append(option)
    return {heading: members for heading, members in groups.items() if members}


def install_help(command: click.Command, path: str) -> None:
    """Give this layout to the command at `path`, such as "submit train", and to its subcommands."""
    command.format_options = partial(_format_options, command, path)  # type: ignore[method-assign]
    if path in ESSENTIAL_OPTIONS:
        short_help = partial(_short_help, path)
        help_options = [_help_option(["--help"], command.get_help), _help_option(["-h"], short_help, hidden=True)]
    else:
        help_options = [_help_option(["-h", "--help"], command.get_help)]
    # These replace click's own help option. They stay out of `command.params`, which defines the keys of config.toml.
    command.get_params = lambda ctx: [*command.params, *help_options]  # type: ignore[method-assign]
    if isinstance(command, click.Group):
        for name, subcommand in command.commands.items():
            install_help(subcommand, f"{path} {name}")


def _help_option(flags: list[str], render: Callable[[click.Context], str], *, hidden: bool = False) -> click.Option:
    def print_help(ctx: click.Context, _: click.Parameter, requested: bool) -> None:
        if requested and not ctx.resilient_parsing:
            click.echo(render(ctx), color=ctx.color)
            ctx.exit()

    return click.Option(
        flags,
        is_flag=True,
        is_eager=True,
        expose_value=False,
        hidden=hidden,
        callback=print_help,
        help="Show this message and exit.",
    )


def _short_help(path: str, ctx: click.Context) -> str:
    command = ctx.command
    flags = set(ESSENTIAL_OPTIONS[path].split())
    options = [option for members in option_groups(command, ctx, path).values() for option in members]
    formatter = ctx.make_formatter()
    command.format_usage(ctx, formatter)
    command.format_help_text(ctx, formatter)
    _write_section(ctx, formatter, "Common options", [option for option in options if flags.intersection(option.opts)])
    if isinstance(command, click.Group):
        command.format_commands(ctx, formatter)
    formatter.write_paragraph()
    formatter.write_text(f"`{ctx.command_path} --help` shows all {len(options)} options.")
    return formatter.getvalue().rstrip("\n")


def _format_options(command: click.Command, path: str, ctx: click.Context, formatter: click.HelpFormatter) -> None:
    groups = option_groups(command, ctx, path)
    options = [option for members in groups.values() for option in members]
    if len(options) <= FLAT_OPTIONS_MAX:
        groups = {Heading.OPTIONS: options}
    for heading, members in groups.items():
        _write_section(ctx, formatter, heading.value, members)
    if any(heading_of(option) is Heading.CONNECTION and option not in options for option in command.params):
        formatter.write_paragraph()
        formatter.write_text(CONNECTION_HINT)
    if isinstance(command, click.Group):
        command.format_commands(ctx, formatter)


def _write_section(ctx: click.Context, formatter: click.HelpFormatter, title: str, options: list[click.Option]) -> None:
    with formatter.section(title):
        formatter.write_dl([record for option in options if (record := option.get_help_record(ctx))])

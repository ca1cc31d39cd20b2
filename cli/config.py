"""`cyxnode config show`: the settings that are in force, and where each one comes from."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast

import click
from click.core import ParameterSource

from ..client.config import UP
from ..common.options import AliasOption, DeclaredOption, key_of, stacked, unparsed_values
from ..common.text import aligned, plain
from ..ledger.client.endpoint import REDACTED, redact_url
from ..protocol.errors import LocalError
from .linux_only import LinuxOnlyCommand
from .options.configured import FileValue, check_tables, config_for, file_values
from .options.seeding import IN_HOME, seed_options
from .options.settings import chain_options, faucet_option, home_option, key_option

_SECRET_KEY = re.compile(r"(^|_)(token|secret|password|api_key)$")
_SOURCES = {
    ParameterSource.COMMANDLINE: "flag",
    ParameterSource.ENVIRONMENT: "environment",
    ParameterSource.DEFAULT_MAP: "file",
}


@dataclass(frozen=True, slots=True)
class Setting:
    """One option of a command. `origin` names the flag, variable or file; `value` has its secrets masked."""

    key: str
    value: Any
    source: str
    origin: str
    default_rule: str = ""  # how the command derives a value that is not set


class _ConfigGroup(click.Group):
    """Ends its help with the options by which the other commands reach their network."""

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        declare = stacked(click.command(), seed_options(IN_HOME), chain_options, faucet_option, key_option)
        options = cast(click.Command, declare(lambda: None)).params
        with formatter.section("Connection options of other commands"):
            formatter.write_dl([record for option in options if (record := option.get_help_record(ctx))])


@click.group(cls=_ConfigGroup)
def config() -> None:
    """Show the settings that are in force.

    Joining a network sets its connection. To override that, write a connection option after the name of a command that
    connects, as in `cyxnode job list --rpc URL`.
    """


@config.command(context_settings={"ignore_unknown_options": True})
@click.argument("words", metavar="[COMMAND]...", nargs=-1, type=click.UNPROCESSED)
@home_option
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
@click.pass_context
def show(ctx: click.Context, words: tuple[str, ...], home: Path, as_json: bool) -> None:
    """Print each setting of COMMAND with its source: flag, environment, file or default. Secrets are masked.

    COMMAND is written as you would run it, such as `submit train` or `run --rate 0.05`. The default is `up`, which has
    every setting of a node.
    """
    command, path, arguments = _find_command(ctx.find_root(), words)
    if ctx.get_parameter_source("home") is ParameterSource.COMMANDLINE and _has_parameter(command, "home"):
        arguments = ["--home", str(home), *arguments]
    home_config = config_for(home, path, None)
    check_tables(ctx, home_config, home_config.tables)
    settings = list(resolve(command, path, arguments, home))
    if as_json:
        entries = {
            setting.key: {"value": setting.value, "source": setting.source, "origin": setting.origin}
            for setting in settings
        }
        click.echo(json.dumps(entries))
        return
    rows = [("key", "source", "value")]
    for setting in settings:
        source = (
            f"{setting.source}: {setting.origin.replace(f'{home}{os.sep}', '')}" if setting.origin else setting.source
        )
        rows.append(
            (
                setting.key,
                plain(source),
                f"({setting.default_rule})" if setting.default_rule else _format_value(setting.value),
            )
        )
    click.echo("\n".join([f"settings of `cyxnode {' '.join(path)}`", *aligned(rows)]))


def resolve(command: click.Command, path: Sequence[str], arguments: Sequence[str], home: Path) -> Iterator[Setting]:
    """Yield the settings that `command` would get.

    Values are validated, but no option's callback runs, so nothing is joined or created.
    """
    ctx = click.Context(command, info_name=" ".join(("cyxnode", *path)))
    parsed_flags, _, _ = command.make_parser(ctx).parse_args(list(arguments))
    options = {param.name: param for param in command.params if isinstance(param, click.Option) and not param.hidden}

    def load(name: str | None) -> dict[str, FileValue]:
        entries = file_values(config_for(home, path, name), command, path)
        ctx.default_map = {name: entry.value for name, entry in entries.items()}
        return entries

    from_files = load(None)
    if "name" in options:  # The identity determines which saved settings apply.
        from_files = load(options["name"].consume_value(ctx, parsed_flags)[0])
    for key, option in _options_in_force(ctx, options, parsed_flags).items():
        raw, source = option.consume_value(ctx, parsed_flags)
        value = _mask_secrets(key, _convert(ctx, option, raw))
        rule = option.show_default if isinstance(option.show_default, str) and value in (None, []) else ""
        yield Setting(key, value, _SOURCES.get(source, "default"), _origin(option, source, from_files), rule)


def _options_in_force(
    ctx: click.Context, options: Mapping[str, click.Option], parsed_flags: Mapping[str, Any]
) -> dict[str, click.Option]:
    """Return the option that decides each key: its own, or an alias that is set with a higher precedence.

    An alias whose value has a meaning of its own, such as `warmup_ratio`, is listed under its own key.
    """
    precedence = list(_SOURCES)

    def rank(option: click.Option) -> int:
        source = option.consume_value(ctx, parsed_flags)[1]
        return precedence.index(source) if source in precedence else len(precedence)

    def key(option: click.Option) -> str:
        return key_of(next(flag for flag in option.opts if flag.startswith("--")))

    in_force = {key(option): option for option in options.values()}
    for alias in ctx.command.params:
        if isinstance(alias, AliasOption) and rank(alias) < len(precedence):
            setting = options.get(alias.stands_for)
            if setting is None or alias.is_translated:
                in_force[key(alias)] = alias
            elif rank(alias) < rank(in_force[key(setting)]):
                in_force[key(setting)] = alias
    return in_force


def _find_command(root: click.Context, words: Sequence[str]) -> tuple[click.Command, tuple[str, ...], list[str]]:
    """Split `words` into the command that they name, that command's path, and its arguments."""
    command = root.command
    path = list[str]()
    rest = list(words) if words and not words[0].startswith("-") else [*UP, *words]
    while isinstance(command, click.Group):
        subcommand = command.get_command(root, rest[0]) if rest else None
        if subcommand is None:
            if path and command.invoke_without_command and (not rest or rest[0].startswith("-")):
                break
            text = f"there is no command {' '.join([*path, rest[0]])!r}" if rest else f"{path[-1]} is a group"
            choices = ", ".join(" ".join([*path, name]) for name in command.list_commands(root))
            raise LocalError(text, field="command", fix=f"name one of {choices}")
        command = subcommand
        path.append(rest.pop(0))
    if isinstance(command, LinuxOnlyCommand):
        fix = "name a command that runs here, as in `cyxnode config show submit train`"
        raise LocalError(command.refusal.message, field="command", fix=fix)
    return command, tuple(path), rest


def _has_parameter(command: click.Command, name: str) -> bool:
    return any(parameter.name == name for parameter in command.params)


def _convert(ctx: click.Context, option: click.Option, raw: Any) -> Any:
    """Validate a value as the command would, and return it as a JSON value in the form that a user writes."""
    if not isinstance(raw, str | int | float | Path | list | tuple):
        return [] if option.multiple else None
    value = option.type_cast_value(ctx, raw)
    if isinstance(option, DeclaredOption):
        value = unparsed_values(ctx)[option.name]
    return [_plain_value(item) for item in value] if option.multiple else _plain_value(value)


def _plain_value(value: Any) -> Any:
    return value if value is None or isinstance(value, str | int | float) else str(value)


def _mask_secrets(key: str, value: Any) -> Any:
    if isinstance(value, list):
        return [_mask_secrets(key, item) for item in value]
    if not isinstance(value, str):
        return value
    if _SECRET_KEY.search(key):
        return REDACTED
    return redact_url(value) if key == "rpc" or "://" in value else value


def _origin(option: click.Option, source: ParameterSource, from_files: dict[str, FileValue]) -> str:
    match source:
        case ParameterSource.COMMANDLINE:
            return option.opts[0]
        case ParameterSource.ENVIRONMENT:
            variables = [option.envvar] if isinstance(option.envvar, str) else option.envvar or ()
            return next(name for name in variables if os.environ.get(name))
        case ParameterSource.DEFAULT_MAP:
            return str(from_files[option.name].layer)
        case _:
            return ""


def _format_value(value: Any) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    if value is None:
        return "-"
    text = " ".join(map(str, value)) if isinstance(value, list) else str(value)
    return plain(text) or "-"

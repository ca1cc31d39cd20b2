"""`cyxnode config show`: the settings that are in force, and where each one comes from."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from ..client.config import UP
from ..common.options import DeclaredOption, key_of, unparsed_values
from ..common.text import aligned, plain
from ..ledger.client.endpoint import REDACTED, redact_url
from ..protocol.errors import LocalError
from .linux_only import LinuxOnlyCommand
from .options.configured import FileValue, config_for, file_values
from .options.settings import home_option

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


@click.group()
def config() -> None:
    """Show the settings that are in force."""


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
    if ctx.get_parameter_source("home") is ParameterSource.COMMANDLINE and _has(command, "home"):
        arguments = ["--home", str(home), *arguments]
    settings = list(resolve(command, path, arguments, home))
    if as_json:
        entries = {one.key: {"value": one.value, "source": one.source, "origin": one.origin} for one in settings}
        click.echo(json.dumps(entries))
        return
    rows = [("key", "source", "value")]
    for one in settings:
        source = f"{one.source}: {one.origin.replace(f'{home}{os.sep}', '')}" if one.origin else one.source
        rows.append((one.key, plain(source), f"({one.default_rule})" if one.default_rule else _text(one.value)))
    click.echo("\n".join([f"settings of `cyxnode {' '.join(path)}`", *aligned(rows)]))


def resolve(command: click.Command, path: Sequence[str], arguments: Sequence[str], home: Path) -> Iterator[Setting]:
    """The settings that `command` would get. Values are checked, but no option acts: nothing is joined or created."""
    ctx = click.Context(command, info_name=" ".join(("cyxnode", *path)))
    given, _, _ = command.make_parser(ctx).parse_args(list(arguments))
    options = {one.name: one for one in command.params if isinstance(one, click.Option) and not one.hidden}

    def load(name: str | None) -> dict[str, FileValue]:
        found = file_values(config_for(home, path, name), command, path)
        ctx.default_map = {name: one.value for name, one in found.items()}
        return found

    from_files = load(None)
    if "name" in options:  # it selects the saved choices
        from_files = load(options["name"].consume_value(ctx, given)[0])
    for option in options.values():
        raw, source = option.consume_value(ctx, given)
        key = key_of(next(flag for flag in option.opts if flag.startswith("--")))
        value = _masked(key, _converted(ctx, option, raw))
        rule = option.show_default if isinstance(option.show_default, str) and value in (None, []) else ""
        yield Setting(key, value, _SOURCES.get(source, "default"), _origin(option, source, from_files), rule)


def _find_command(root: click.Context, words: Sequence[str]) -> tuple[click.Command, tuple[str, ...], list[str]]:
    """The command that the leading words name, those words, and the remaining arguments."""
    command = root.command
    path = list[str]()
    rest = list(words) if words and not words[0].startswith("-") else [*UP, *words]
    while isinstance(command, click.Group):
        inner = command.get_command(root, rest[0]) if rest else None
        if inner is None:
            if path and command.invoke_without_command and (not rest or rest[0].startswith("-")):
                break
            text = f"there is no command {' '.join([*path, rest[0]])!r}" if rest else f"{path[-1]} is a group"
            choices = ", ".join(" ".join([*path, name]) for name in command.list_commands(root))
            raise LocalError(text, field="command", fix=f"name one of {choices}")
        command = inner
        path.append(rest.pop(0))
    if isinstance(command, LinuxOnlyCommand):
        fix = "name a command that runs here, as in `cyxnode config show submit train`"
        raise LocalError(command.refusal.message, field="command", fix=fix)
    return command, tuple(path), rest


def _has(command: click.Command, name: str) -> bool:
    return any(one.name == name for one in command.params)


def _converted(ctx: click.Context, option: click.Option, raw: Any) -> Any:
    """The value as a user writes it, in JSON's types. Raises what the command would raise for a bad one."""
    if not isinstance(raw, str | int | float | Path | list | tuple):
        return [] if option.multiple else None
    value = option.type_cast_value(ctx, raw)
    if isinstance(option, DeclaredOption):
        value = unparsed_values(ctx)[option.name]
    return [_plain_value(one) for one in value] if option.multiple else _plain_value(value)


def _plain_value(value: Any) -> Any:
    return value if value is None or isinstance(value, str | int | float) else str(value)


def _masked(key: str, value: Any) -> Any:
    if isinstance(value, list):
        return [_masked(key, one) for one in value]
    if not isinstance(value, str):
        return value
    return REDACTED if _SECRET_KEY.search(key) else redact_url(value) if key == "rpc" or "://" in value else value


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


def _text(value: Any) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    return plain(" ".join(map(str, value)) if isinstance(value, list) else "" if value is None else str(value)) or "-"

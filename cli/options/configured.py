"""Applies a home's settings files to commands. A key that nothing would read is an error, not ignored."""

from __future__ import annotations

import difflib
import os
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ...client.config import (
    CONFIG_FILE,
    DOWN,
    NETWORK_KEYS,
    SAVED_FILE,
    SHARED_KEYS,
    UP,
    ConfigLayer,
    HomeConfig,
    load_config_or_default,
)
from ...client.network.locating import follow_moves
from ...client.profile import identity_folder
from ...common.files import default_home
from ...common.options import DeclaredOption, key_of
from ...prepare.datasets.homes import DATASET_HOME
from ...protocol.causes import shortened
from ...protocol.errors import LocalError
from ..linux_only import LinuxOnlyCommand
from ..notices import warn

if TYPE_CHECKING:
    from ...client.network.joining import JoinResult

_MISSPELLING_RATIO_MIN = 0.7  # At difflib's 0.6, "train" would be a misspelt "chain".
_SELECTED = "cyxnode.selected"
_WARNED = "cyxnode.dropped_keys"
DISPLAY_NAME = "cyxnode.display_name"  # in the context's `meta`: the name under which an invite enrols the home
SWITCH = "cyxnode.switch"  # in the context's `meta`: whether an invite may replace the home's network
JOIN_OUTAGE = "cyxnode.join_outage"  # in the context's `meta`: the invite that `up` has yet to join, and the error
ENTRY_PEERS = "cyxnode.entry_peers"  # in the context's `meta`: --bootstrap, and whether other flags name the chain
JOIN_RESULT = "cyxnode.join_result"  # in the context's `meta`, if the command was given an invite


@dataclass(frozen=True, slots=True)
class FileValue:
    """An option's value from a settings file, in the form that click expects, with the layer that it came from."""

    value: Any
    layer: ConfigLayer


def config_for(home: Path, path: Sequence[str], name: str | None) -> HomeConfig:
    """Load the settings for the command `path` in `home`.

    `up` and `down` also get the options that `up` has saved for the identity `name`.
    """
    config = load_config_or_default(home)
    if name is not None and tuple(path) in (UP, DOWN):
        return config.with_saved(identity_folder(home, name))
    return config


def select_settings(ctx: click.Context, parameter: click.Parameter, value: Any) -> Any:
    """Reload a command's defaults after --home, --name, --invite or --reset has been parsed.

    These eager parameters decide which settings apply. Click calls this callback for each of them in command-line
    order, so each call uses the values that are known so far.
    """
    selected = ctx.meta.setdefault(_SELECTED, {}).setdefault(ctx, {})
    selected[parameter.name] = value
    home = selected.get("home")
    path = command_path(ctx)
    if home is None or not path or ctx.resilient_parsing:
        return value
    ctx.find_root().call_on_close(partial(DATASET_HOME.set, DATASET_HOME.get()))
    DATASET_HOME.set(home.absolute())
    invites = [invite for key in ("invite", "invite_file") if (invite := selected.pop(key, None)) is not None]
    is_joining = bool(invites) or ENTRY_PEERS in ctx.meta
    if is_joining:
        _join(ctx, home, invites)
    if is_joining or home != default_home() or path in (UP, DOWN):
        reset_pending = any(param.name == "reset" and "reset" not in selected for param in ctx.command.params)
        config = config_for(home, path, None if reset_pending or selected.get("reset") else selected.get("name"))
        check_tables(ctx, config, path[:1])
        ctx.default_map = default_map(config, ctx.command, path)
        ctx.ensure_object(dict)["home"] = home
        follow_moves(home, config.network.get("rpc", ""))
    return value


def _join(ctx: click.Context, home: Path, invites: Sequence[Path]) -> None:
    from ...client.network.chain_check import NetworkUnreachable
    from ...client.network.joining import join_through_bootstrap
    from ...ledger.client.first_use import on_first_use

    def warn_later(text: str) -> None:
        ctx.find_root().with_resource(on_first_use(lambda: warn(text)))

    for invite in invites:
        try:
            join_invite(ctx, home, invite)
        except NetworkUnreachable as error:
            if command_path(ctx) != UP or not error.is_outage:
                raise
            ctx.meta[JOIN_OUTAGE] = invite, error  # The options that say how to wait are not parsed yet.
    addresses, has_own_chain = ctx.meta.pop(ENTRY_PEERS, ((), False))
    if addresses and (result := join_through_bootstrap(home, addresses, has_own_chain=has_own_chain, warn=warn_later)):
        _report(ctx, result)


def join_invite(ctx: click.Context, home: Path, invite: Path) -> None:
    """Join the network of a command's invite, and say so if it is new. Raises LocalError."""
    from ...client.network.joining import join_network

    display_name = ctx.meta.get(DISPLAY_NAME, "")
    _report(ctx, join_network(home, invite, display_name=display_name, switch=ctx.meta.get(SWITCH, False)))


def _report(ctx: click.Context, result: JoinResult) -> None:
    ctx.meta.setdefault(JOIN_RESULT, result)
    if result.is_new:
        for line in (result.summary, *result.details):
            click.echo(f"note: {line}", err=True)
    if result.code is not None and result.code.warning:
        warn(result.code.warning)


def command_path(ctx: click.Context) -> tuple[str, ...]:
    """Return the words that name the context's command, such as ("submit", "train")."""
    return () if ctx.parent is None else (*command_path(ctx.parent), ctx.info_name or "")


def check_tables(ctx: click.Context, config: HomeConfig, checked_commands: Iterable[str] = ()) -> None:
    """Raise LocalError for a top-level key that is neither a shared setting nor a command.

    The tables of `checked_commands` are checked too, with those of their subcommands. A dropped key of the running
    command gets a warning.
    """
    root = ctx.find_root()
    assert isinstance(root.command, click.Group)
    for table, key in config.dropped:
        text = f"{key} in [{'.'.join(table)}] of {config.home / CONFIG_FILE} has no effect any more: delete it"
        if root.invoked_subcommand in (table[0], "config") and text not in (warned := root.meta.get(_WARNED, ())):
            root.meta[_WARNED] = (*warned, text)
            warn(text)
    commands = {key_of(name): name for name in root.command.list_commands(root)}
    for key in config.tables:
        if key not in commands:
            raise _unknown_key_error(key, (), CONFIG_FILE, {*commands, *SHARED_KEYS})
    for name in (commands[key_of(key)] for key in checked_commands):
        if (command := root.command.get_command(root, name)) is not None:
            default_map(config, command, (name,))


def default_map(config: HomeConfig, command: click.Command, path: Sequence[str]) -> dict[str, Any]:
    """Build click's `default_map` for a command and its subcommands.

    Raises LocalError for an unknown key or a wrong type.
    """
    if isinstance(command, LinuxOnlyCommand):  # a home from Linux may have settings for it
        return {}
    defaults = {name: entry.value for name, entry in file_values(config, command, path).items()}
    for name, subcommand in _subcommands(command).items():
        defaults[name] = default_map(config, subcommand, (*path, name))
    return defaults


def file_values(config: HomeConfig, command: click.Command, path: Sequence[str]) -> dict[str, FileValue]:
    """Return the values that the settings files give a command's options, keyed by option name."""
    options = _options(command)
    by_key = {key: param for param in options for key in _keys(param)}
    subcommand_keys = {key_of(name) for name in _subcommands(command)}
    values: dict[str, FileValue] = {}
    for layer in config.layers(path):
        for key, value in layer.values.items():
            option = by_key.get(key)
            shared = key in NETWORK_KEYS or (isinstance(option, DeclaredOption) and option.shared)
            if not layer.table and (option is None or not shared):
                continue
            if key in subcommand_keys and (option is None or isinstance(value, dict)):
                continue
            if option is None:
                # `down` reads the node's tables, but has only a few of their options.
                if tuple(path) == DOWN and layer.table != DOWN:
                    continue
                valid_keys = subcommand_keys | {_keys(param)[0] for param in options if not param.hidden}
                raise _unknown_key_error(key, layer.table, layer.file.name, valid_keys)
            if (earlier := values.get(option.name)) is None:
                values[option.name] = FileValue(_as_typed(option, value, key, layer), layer)
            elif earlier.layer is layer:
                fix = f"keep only {_keys(option)[0]}"
                raise LocalError(f"{layer} sets {option.opts[0]} under two names", field="config", fix=fix)
    return values


def _options(command: click.Command) -> list[click.Option]:
    return [param for param in command.params if isinstance(param, click.Option)]


def _subcommands(command: click.Command) -> dict[str, click.Command]:
    return dict(command.commands) if isinstance(command, click.Group) else {}


def _keys(option: click.Option) -> list[str]:
    """Return every key that sets an option, with the documented one first."""
    return [*(key_of(flag) for flag in option.opts if flag.startswith("--")), option.name]


def _as_typed(option: click.Option, value: Any, key: str, layer: ConfigLayer) -> Any:
    """Convert a TOML value to command-line text, so that `threads = 1.5` is refused instead of rounded."""
    values = value if isinstance(value, list) and option.multiple else [value]
    if not all(isinstance(item, str | int | float) for item in values) or (
        isinstance(value, bool) and not (option.is_flag or option.type is click.BOOL)
    ):
        if option.is_flag:
            expected = "true or false"
        elif option.multiple:
            expected = "a list of strings"
        else:
            expected = "a string or number"
        raise LocalError(f"{key} in {layer} has the wrong type", field="config", fix=f"write {expected}")
    texts = [f"{Decimal(repr(item)):f}" if isinstance(item, float) else str(item) for item in values]
    if layer.file.name == SAVED_FILE and isinstance(option.type, click.Path):
        texts = [os.path.normpath(layer.file.parent / text) for text in texts]
    if option.multiple:
        return texts if isinstance(value, list) else list(option.type.split_envvar_value(texts[0]))
    return value if isinstance(value, bool) else texts[0]


def _unknown_key_error(key: str, table: tuple[str, ...], file_name: str, valid_keys: Iterable[str]) -> LocalError:
    """Name the tables below `table` in which the key belongs, or else the key that it may be a misspelling of."""
    commands = list(_commands_below(table)) if file_name == CONFIG_FILE else []
    namesakes = [path for path, _ in commands if key_of(path[-1]) == key]
    owners = [path for path, command in commands if any(key in _keys(option) for option in _options(command))]
    if places := [f"[{'.'.join(path)}]" for path in sorted(namesakes or owners)]:
        fix = f"{'write' if namesakes else 'move it to'} {' or '.join(places)}"
    elif suggestions := difflib.get_close_matches(key, valid_keys, n=1, cutoff=_MISSPELLING_RATIO_MIN):
        fix = f"write {suggestions[0]}"
    else:
        fix = f"use one of {', '.join(sorted(valid_keys))}"
    location = f"[{'.'.join(table)}] of {file_name}" if table else file_name
    return LocalError(f"unknown key {key!r} in {location}", field="config", fix=shortened(fix, 200))


def _commands_below(
    table: tuple[str, ...], path: tuple[str, ...] = (), group: click.Command | None = None
) -> Iterator[tuple[tuple[str, ...], click.Command]]:
    """Yield the commands whose tables lie below `table`, with their paths. This imports them."""
    root = click.get_current_context().find_root()
    if isinstance(group := group or root.command, click.Group):
        for name in table[len(path) : len(path) + 1] or group.list_commands(root):
            if (command := group.get_command(root, name)) is not None:
                if len(path) >= len(table):
                    yield (*path, name), command
                yield from _commands_below(table, (*path, name), command)

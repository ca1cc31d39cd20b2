"""Applies a home's settings files to commands. A key that nothing would read is an error, not ignored."""

from __future__ import annotations

import difflib
import os
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal
from pathlib import Path
from typing import Any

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
    load_config,
)
from ...client.network.locating import follow_moves
from ...client.profile import identity_folder
from ...common.files import default_home
from ...common.options import DeclaredOption, FormerOption, key_of
from ...protocol.causes import shortened
from ...protocol.errors import LocalError
from ..linux_only import LinuxOnlyCommand

_SELECTED = "cyxnode.selected"
JOIN_RESULT = "cyxnode.join_result"  # in the context's `meta`, if the command was given an invite


@dataclass(frozen=True, slots=True)
class FileValue:
    """An option's value in a settings file, in the form that click expects, and where it stands."""

    value: Any
    layer: ConfigLayer


def config_for(home: Path, path: Sequence[str], name: str | None) -> HomeConfig:
    """The settings of a command in `home`. A home without any borrows `config.toml` of the default home.

    `up` and `down` also get what `up` has saved for the identity `name`.
    """
    config = load_config(home)
    if not config.network and not (home / CONFIG_FILE).exists():
        config = replace(load_config(default_home()), network={})
    if name is not None and tuple(path) in (UP, DOWN):
        return config.with_saved(identity_folder(home, name))
    return config


def select_settings(ctx: click.Context, parameter: click.Parameter, value: Any) -> Any:
    """The callback of the eager parameters that decide which settings apply: --home, --name, --invite and --reset.

    Click calls them in the order of the command line, so each call reloads the defaults by what is known so far.
    """
    selected = ctx.meta.setdefault(_SELECTED, {}).setdefault(ctx, {})
    selected[parameter.name] = value
    home = selected.get("home")
    path = command_path(ctx)
    if home is None or not path or ctx.resilient_parsing:
        return value
    invites = [invite for key in ("invite", "invite_file") if (invite := selected.pop(key, None)) is not None]
    for invite in invites:
        _join(ctx, home, invite)
    if invites or home != default_home() or path in (UP, DOWN):
        undecided = any(one.name == "reset" and "reset" not in selected for one in ctx.command.params)
        config = config_for(home, path, None if undecided or selected.get("reset") else selected.get("name"))
        root = ctx.find_root()
        assert isinstance(root.command, click.Group)
        check_tables(config, root.command.list_commands(root))
        ctx.default_map = default_map(config, ctx.command, path)
        follow_moves(home, config.network.get("rpc", ""))
    return value


def _join(ctx: click.Context, home: Path, invite: Path) -> None:
    from ...client.network.joining import join_network

    result = ctx.meta[JOIN_RESULT] = join_network(home, invite)
    if result.is_new:
        click.echo(f"note: {result.summary}", err=True)


def command_path(ctx: click.Context) -> tuple[str, ...]:
    """The words that name the command of a context, such as ("submit", "train")."""
    return () if ctx.parent is None else (*command_path(ctx.parent), ctx.info_name or "")


def check_tables(config: HomeConfig, commands: Iterable[str]) -> None:
    """Raises LocalError for a top-level key that is neither a shared setting nor a command."""
    known = {key_of(name) for name in commands}
    for name in config.tables:
        if name not in known:
            raise _unknown(name, CONFIG_FILE, known | {*SHARED_KEYS})


def default_map(config: HomeConfig, command: click.Command, path: Sequence[str]) -> dict[str, Any]:
    """Click's `default_map` for a command and its subcommands. Raises LocalError for an unknown key or a wrong type."""
    if isinstance(command, LinuxOnlyCommand):  # a home from Linux may have settings for it
        return {}
    defaults = {name: found.value for name, found in file_values(config, command, path).items()}
    for name, inner in _subcommands(command).items():
        defaults[name] = default_map(config, inner, (*path, name))
    return defaults


def file_values(config: HomeConfig, command: click.Command, path: Sequence[str]) -> dict[str, FileValue]:
    """What the settings files give the options of one command, by option name."""
    options = [one for one in command.params if isinstance(one, click.Option) and not isinstance(one, FormerOption)]
    by_key = {key: one for one in options for key in _keys(one)}
    inner = {key_of(name) for name in _subcommands(command)}
    found: dict[str, FileValue] = {}
    for layer in config.layers(path):
        for key, value in layer.values.items():
            option = by_key.get(key)
            shared = key in NETWORK_KEYS or (isinstance(option, DeclaredOption) and option.shared)
            if not layer.table and (option is None or not shared):
                continue
            if key in inner and (option is None or isinstance(value, dict)):
                continue
            if option is None:
                if tuple(path) == DOWN and layer.table != DOWN:  # it needs only a few of the node's settings
                    continue
                known = inner | {_keys(one)[0] for one in options if not one.hidden}
                raise _unknown(key, f"[{'.'.join(layer.table)}] of {layer.file.name}", known)
            if (earlier := found.get(option.name)) is None:
                found[option.name] = FileValue(_as_typed(option, value, key, layer), layer)
            elif earlier.layer is layer:
                fix = f"keep only {_keys(option)[0]}"
                raise LocalError(f"{layer} sets {option.opts[0]} under two names", field="config", fix=fix)
    return found


def _subcommands(command: click.Command) -> dict[str, click.Command]:
    return dict(command.commands) if isinstance(command, click.Group) else {}


def _keys(option: click.Option) -> list[str]:
    """Every key that sets an option, the documented one first."""
    former = option.former if isinstance(option, DeclaredOption) else ()
    return [*(key_of(flag) for flag in (*option.opts, *former) if flag.startswith("--")), option.name]


def _as_typed(option: click.Option, value: Any, key: str, layer: ConfigLayer) -> Any:
    """A TOML value as the text that a user would type, so that `threads = 1.5` is refused instead of rounded."""
    values = value if isinstance(value, list) and option.multiple else [value]
    if not all(isinstance(one, str | int | float) for one in values) or (
        isinstance(value, bool) and not (option.is_flag or option.type is click.BOOL)
    ):
        wanted = "true or false" if option.is_flag else "a list of strings" if option.multiple else "a string or number"
        raise LocalError(f"{key} in {layer} has the wrong type", field="config", fix=f"write {wanted}")
    texts = [f"{Decimal(repr(one)):f}" if isinstance(one, float) else str(one) for one in values]
    if layer.file.name == SAVED_FILE and isinstance(option.type, click.Path):
        texts = [os.path.normpath(layer.file.parent / text) for text in texts]
    if option.multiple:
        return texts if isinstance(value, list) else list(option.type.split_envvar_value(texts[0]))
    return value if isinstance(value, bool) else texts[0]


def _unknown(name: str, where: str, known: Iterable[str]) -> LocalError:
    near = difflib.get_close_matches(name, known, n=1)
    fix = f"write {near[0]}" if near else shortened(f"use one of {', '.join(sorted(known))}", 200)
    return LocalError(f"unknown key {name!r} in {where}", field="config", fix=fix)

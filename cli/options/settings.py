"""The options that several commands share.

Precedence: the command line, then CYXNODE_* in the environment, then `config.toml` in the home directory (a table per
command, named like it), then the default.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from dataclasses import fields
from pathlib import Path
from typing import Any

import click

from ...client.profile import DEFAULT_RPC, Profile, default_home
from ...p2p.door.deny_list import DenyList
from ...protocol.units import parse_cyx
from .paying import paying_options

CHAIN_PORT = 8899
BOOTSTRAP_PORT = 4001

Command = Callable[..., Any]


def bundled(name: str, kind: type[Any]) -> Callable[[Command], Command]:
    """The options that are called like fields of `kind`, a dataclass, reach the command as one value, `name`. It stands
    below those options."""
    names = [field.name for field in fields(kind)]

    def decorate(command: Command) -> Command:
        @functools.wraps(command)
        def with_bundle(**options: Any) -> Any:
            bundle = kind(**{field: options.pop(field) for field in names})
            return command(**options, **{name: bundle})

        return with_bundle

    return decorate


def home_option(command: Command) -> Command:
    """--home"""
    return click.option(
        "--home",
        type=click.Path(path_type=Path, file_okay=False),
        default=default_home,
        envvar="CYXNODE_HOME",
        show_default="~/.cyxnode",
        help="Where keys, journals and blobs are kept.",
    )(command)


def rpc_option(command: Command) -> Command:
    """--rpc, which may also be written --url"""
    return click.option(
        "--rpc",
        "--url",
        default=DEFAULT_RPC,
        envvar="CYXNODE_RPC",
        show_default=DEFAULT_RPC,  # True would print a URL from config.toml, with its API key
        help="Solana RPC URL.",
    )(command)


def chain_options(command: Command) -> Command:
    """--rpc, --program, and those of `paying_options`"""
    return program_option(rpc_option(paying_options(command)))


def program_option(command: Command) -> Command:
    """--program"""
    return click.option(
        "--program",
        default=None,
        envvar="CYXNODE_PROGRAM",
        help="Program that holds the money (default: the local chain's).",
    )(command)


def cyx_option(name: str, default: str, text: str) -> Callable[[Command], Command]:
    """An amount in CYX, given to the command in micro-CYX"""
    return click.option(
        name,
        default=default,
        show_default=True,
        callback=lambda _, __, value: parse_cyx(value, field=name.removeprefix("--")),
        help=text,
    )


def deny_list_option(command: Command) -> Command:
    """--deny-list, given to the command as a DenyList; LocalError when the file cannot be read"""
    return click.option(
        "--deny-list",
        type=click.Path(path_type=Path, dir_okay=False),
        default=None,
        envvar="CYXNODE_DENY_LIST",
        callback=lambda _, __, path: DenyList(path) if path is not None else None,
        help="File of peer ids, one a line, with whom there is no connection; read again when it changes.",
    )(command)


def name_option(default_name: str) -> Callable[[Command], Command]:
    """--name"""
    return click.option("--name", default=default_name, show_default=True, help="Folder of this identity in --home.")


def key_options(default_name: str) -> Callable[[Command], Command]:
    """--name and --key"""

    def decorate(command: Command) -> Command:
        return click.option(
            "--key",
            type=click.Path(path_type=Path, dir_okay=False),
            default=None,
            envvar="CYXNODE_KEY",
            help="Key file (default: key.json in the identity's folder, made when missing).",
        )(name_option(default_name)(command))

    return decorate


def profile_options(default_name: str) -> Callable[[Command], Command]:
    """--home, --name, --key and those of `chain_options`, given to the command as one `profile: Profile`"""

    def decorate(command: Command) -> Command:
        return home_option(key_options(default_name)(chain_options(bundled("profile", Profile)(command))))

    return decorate

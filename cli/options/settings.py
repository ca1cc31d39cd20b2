"""Options that many commands share: home, identity and chain."""

from __future__ import annotations

from functools import partial, wraps
from pathlib import Path

import click

from ...client.profile import DEFAULT_RPC, Profile, identity_folder
from ...common.files import default_home, protect_home
from ...common.options import Command, Decorator, Heading, bundled, option, stacked
from ...protocol.units import parse_cyx
from .configured import select_settings
from .paying import paying_options

__all__ = ["Command", "bundled"]

CHAIN_PORT = 8899
BOOTSTRAP_PORT = 4001


def _open_home(ctx: click.Context, parameter: click.Parameter, home: Path) -> Path:
    """Make an existing home private, and select its settings."""
    if not ctx.resilient_parsing:
        protect_home(home)
        ctx.call_on_close(partial(protect_home, home))  # The command may create it as the parent of a file.
    select_settings(ctx, parameter, home)
    return home


home_option = option(
    "--home",
    type=click.Path(path_type=Path, file_okay=False),
    default=default_home,
    env=True,
    is_eager=True,
    callback=_open_home,
    show_default="~/.cyxnode",
    help="Directory for settings, keys, journals and job data.",
    group=Heading.IDENTITY,
)
rpc_option = option(
    "--rpc",
    "--url",
    metavar="URL",
    default=DEFAULT_RPC,
    env=True,
    shared=True,
    show_default=DEFAULT_RPC,  # True would print a URL from config.toml, with its API key
    help="Solana RPC URL.",
    group=Heading.CONNECTION,
)
program_option = option(
    "--program",
    metavar="ADDRESS",
    default=None,
    env=True,
    shared=True,
    help="Address of the Solana escrow program (default: the joined network's, else the local chain's).",
    group=Heading.CONNECTION,
)
faucet_option = option(
    "--faucet",
    is_flag=True,
    help="Request test CYX and SOL; a private network turns this on.",
)
key_option = option(
    "--key",
    type=click.Path(path_type=Path, dir_okay=False),
    default=None,
    env=True,
    help="Key file (default: key.json in the identity's folder, created if missing).",
    group=Heading.CONNECTION,
)
chain_options = stacked(program_option, rpc_option, paying_options)


def cyx_option(name: str, default: str, text: str) -> Decorator:
    """Return a decorator that adds an option in CYX and passes it to the command in micro-CYX."""
    parse = partial(parse_cyx, field=name.removeprefix("--"))
    return option(name, metavar="CYX", default=default, show_default=True, parse=parse, help=text)


def name_option(default_name: str) -> Decorator:
    """Return a decorator that adds --name.

    The option has no environment variable, because a single value would make nodes and buyers share one identity and
    its journal.
    """
    return option(
        "--name",
        default=default_name,
        show_default=True,
        is_eager=True,
        callback=select_settings,
        help="Identity to act as: the folder in --home with its key and journal. Peers never see this name.",
        group=Heading.IDENTITY,
    )


def key_options(default_name: str) -> Decorator:
    """Return a decorator that adds --key and --name."""
    return stacked(key_option, name_option(default_name))


def buyer_options(command: Command) -> Command:
    """Add --home and --name to a command that only reads a buyer's runs, and pass that folder as `identity`."""

    @wraps(command)
    def with_identity(home: Path, name: str, **options: object) -> object:
        return command(**options, identity=identity_folder(home, name))

    return stacked(home_option, name_option("requester"))(with_identity)


def profile_options(default_name: str) -> Decorator:
    """Return a decorator that adds the identity and chain options, passed as `profile: Profile`."""
    return stacked(home_option, key_options(default_name), chain_options, bundled("profile", Profile))

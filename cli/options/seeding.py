"""The options that give a command its first peers: --invite, --bootstrap, --seeds and --seeds-key."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import click

from ...client.seeds import SEEDS_FILE, SeedSources
from ...common.options import DeclaredOption, Decorator, Heading, bundled, grouped, option, was_given
from .configured import ENTRY_PEERS, select_settings

IN_HOME = f" (default: the joined network's, else the lines of {SEEDS_FILE} in --home)"


class _InviteOption(DeclaredOption):
    """Passes --bootstrap on to joining, which has to happen before click processes the other options."""

    def handle_parse_result(
        self, ctx: click.Context, opts: Mapping[str, Any], args: list[str]
    ) -> tuple[Any, list[str]]:
        from_environment = os.environ.get("CYXNODE_BOOTSTRAP", "").split() if self.envvar else []
        if addresses := opts["bootstrap"] if was_given(opts.get("bootstrap")) else from_environment:
            ctx.meta[ENTRY_PEERS] = addresses, any(was_given(opts.get(key)) for key in ("rpc", "program", "local"))
        return super().handle_parse_result(ctx, opts, args)


def seed_options(default: str, *, environment: bool = True) -> Decorator:
    """Return a decorator that adds the peer options and passes them as `bootstrap: SeedSources`.

    An invite is not part of that argument; it takes effect through the home's settings. `default` is appended to the
    help of --bootstrap. If `environment` is false, no CYXNODE_* variable is read.
    """
    return grouped(
        Heading.CONNECTION,
        option(
            "--invite",
            cls=_InviteOption,
            type=click.Path(path_type=Path, dir_okay=False),
            env=environment,
            is_eager=True,
            expose_value=False,
            callback=select_settings,
            help="Join the network of this invite file first, as `cyxnode network join` does.",
        ),
        option(
            "--bootstrap",
            metavar="ADDRESS",
            multiple=True,
            env=environment,
            shared=True,
            help=f"Address of a bootstrap node or any running node, or /dnsaddr/NAME. An open network is joined "
            f"through it, and ADDRESS#FINGERPRINT pins that network. Repeatable{default}.",
        ),
        option(
            "--seeds",
            type=click.Path(path_type=Path, dir_okay=False),
            default=None,
            env=environment,
            shared=True,
            help="Signed list of bootstrap addresses, as written by `cyxnode bootstrap list sign`.",
        ),
        option("--seeds-key", default=None, env=environment, shared=True, help="Public key that signed --seeds."),
        bundled("bootstrap", SeedSources),
    )

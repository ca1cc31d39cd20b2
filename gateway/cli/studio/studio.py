"""`cyxnode studio`: runs a gateway, and opens its web app in a browser that is signed in."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

import click
from click.core import ParameterSource

from ....cli.options.seeding import IN_HOME, seed_options
from ....cli.options.serving import ready_options, run_with_graceful_stop
from ....cli.options.settings import bundled, faucet_option, profile_options
from ....cli.submit.prices import parse_budget
from ....common.options import Heading, option
from ....common.platforms import is_linux, needs_linux
from ....protocol.errors import LocalError
from ..gateway.serving import purchase_options
from .access import HOST, PORT
from .options import StudioOptions

LOCAL_HOME = "local-studio"


@click.command(
    epilog="If a studio or a gateway of the identity is already running, the command opens that one. A trial network, "
    "a group or a node that you start in the studio stops and starts with it, and logs to trial.log, "
    "network.log or node.log in the home. To run one from boot, use its own command with --service."
)
@profile_options("requester")
@seed_options(IN_HOME)
@click.option(
    "--local",
    is_flag=True,
    help=f"Run a network on this machine, with test funds. It is kept in the folder {LOCAL_HOME} of --home.",
)
@option(
    "--port",
    type=click.IntRange(0, 65_535),
    show_default=f"the last one, at first {PORT}, or a free one if that is in use",
    help=f"Port on {HOST}; 0 takes a free one.",
    group=Heading.NETWORK,
)
@click.option(
    "--browser/--no-browser", default=True, help="Open the studio in a browser (default), or only print its address."
)
@purchase_options
@faucet_option
@ready_options
@bundled("options", StudioOptions)
def studio(options: StudioOptions) -> None:
    """Open the studio: fine-tune models, compare runs, chat with the results, draw models and manage your group in a
    browser. It also serves the APIs of `cyxnode gateway`. Runs, chats and drafts are kept when it stops."""
    budget = parse_budget(options.budget)
    if options.local:
        _check_local(click.get_current_context(), options)
        home = options.profile.home.absolute() / LOCAL_HOME
        options = replace(options, profile=replace(options.profile, home=home, key=None))
    from ....node.status.page.web import require_page
    from ...studio.setup.home_setup import graceful_stop_s
    from .server import serve

    require_page()
    run_with_graceful_stop(
        partial(serve, options, budget),
        until_stdin_closes=options.until_stdin_closes,
        stops_at_hangup=True,
        get_extra_time_s=lambda: 0.0 if options.local else graceful_stop_s(options.profile.home),
    )


def _check_local(ctx: click.Context, options: StudioOptions) -> None:
    if not is_linux():
        raise needs_linux("a local network")
    from .local import NODES

    for name in ("rpc", "program", "bootstrap", "seeds", "invite", "key"):
        if ctx.get_parameter_source(name) is ParameterSource.COMMANDLINE:
            raise LocalError(f"--{name} is for another network", field="local", fix=f"remove --{name} or --local")
    if options.profile.name in (*NODES, "network"):
        raise LocalError("is used by the local network", field="name", fix="choose another, or leave it out")

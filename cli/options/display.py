"""Tells a command how its network is shown: with prices, or as a group without them."""

from __future__ import annotations

import os
from dataclasses import replace

import click

from ...client.network.display import PRICES_VARIABLE, Display


def current_display() -> Display:
    """Return the display for the --home of the running command."""
    ctx = click.get_current_context(silent=True)
    if ctx is None or ctx.params.get("home") is None:
        return Display()
    display = Display.of_home(ctx.params["home"], ctx.params.get("program"))
    return replace(display, has_limit=bool(ctx.params.get("budget") or ctx.params.get("max_cost")))


def request_prices(ctx: click.Context) -> None:
    """Show prices until the command ends."""
    previous = os.environ.get(PRICES_VARIABLE, "")
    os.environ[PRICES_VARIABLE] = "1"
    ctx.call_on_close(lambda: os.environ.update({PRICES_VARIABLE: previous}))

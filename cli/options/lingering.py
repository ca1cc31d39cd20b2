"""Offers lingering, without which systemd runs a user's services only while that user is logged in."""

from __future__ import annotations

import sys
from contextlib import suppress
from typing import Any

import click

from ...common.options import setting
from ...common.systemd import enable_lingering, lingers
from ...protocol.errors import LocalError

QUESTION = "Keep your services running after you log out, and start them at boot (loginctl enable-linger)?"
ADVICE = "To keep it running after you log out, and to start it at boot, add --linger or run: loginctl enable-linger"


def linger_setting() -> Any:
    """Declare --linger and --no-linger as a field of a command's options."""
    text = "With --service: start at boot, and keep running after you log out (default: ask at a terminal)."
    return setting(None, text, flag="--linger/--no-linger", env=False)


def check_linger(choice: bool | None, *, service: bool) -> None:
    """Raise LocalError for --linger without --service. A value in config.toml must not stop the service itself."""
    if choice and not service:
        source = click.get_current_context().get_parameter_source("linger")
        if source is click.core.ParameterSource.COMMANDLINE:
            raise LocalError("applies only to a service", field="linger", fix="add --service")


def offer_lingering(choice: bool | None, *, yes: bool, as_json: bool) -> None:
    """Enable lingering if the user wants it. The service is running by now, so a failure is only a warning.

    Lingering affects all of the user's services, so --yes suppresses the question without answering it.
    """
    if choice is False or lingers():
        return
    may_ask = not (yes or as_json) and _is_interactive()
    if choice is None and may_ask:
        with suppress(click.Abort):
            choice = click.confirm(QUESTION, default=True, err=True)
    if not choice:
        click.echo(ADVICE, err=as_json)
        return
    try:
        enable_lingering()
    except LocalError as error:
        click.echo(f"warning: the service will stop when you log out: {error.message} (fix: {error.fix})", err=True)
    else:
        click.echo("Lingering is on: the service starts at boot. `loginctl disable-linger` undoes that.", err=as_json)


def _is_interactive() -> bool:
    return all(stream is not None and stream.isatty() for stream in (sys.stdin, sys.stderr))

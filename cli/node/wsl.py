"""Refuses --when-idle under WSL2, where it cannot protect the owner."""

from __future__ import annotations

import click

from ...common.wsl import is_wsl2
from ...protocol.errors import LocalError
from .config import NodeConfig


def check_when_idle(options: NodeConfig, *, is_new: bool) -> None:
    """Refuse a new --when-idle. A stored one gets only a warning, because its node may have open claims."""
    if options.owner.when_idle is None or not is_wsl2():
        return
    error = LocalError(
        "WSL2 cannot see Windows programs, so the machine would count as idle during a game",
        field="when-idle",
        fix="use --hours, or run `cyxnode pause` before you play",
    )
    if is_new:
        raise error
    click.echo(f"warning: {error}", err=True)

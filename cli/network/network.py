"""The `cyxnode network` group."""

from __future__ import annotations

import click

from .backup import backup, restore
from .joining import join, leave, show
from .operating import create, grant, run, stop
from .removing import close, remove
from .status import status


@click.group(commands=[create, run, stop, backup, restore, grant, remove, close, join, show, status, leave])
def network() -> None:
    """Create a network, or join one with its invite file."""

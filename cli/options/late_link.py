"""Lets a service wait for a network link or a chain that is late at boot. A user unit cannot depend on either."""

from __future__ import annotations

from collections.abc import Callable
from time import sleep
from typing import TypeVar

import click

from ...common.links import LINK_POLL_S, lacks_address
from ...common.systemd import RESTART_AFTER_S
from ...common.text import plain
from ...protocol.errors import ChainUnreachable, NetworkReplaced, RpcRefused, TransactionUnknown

Result = TypeVar("Result")


def wait_for_address(host: str) -> None:
    """Wait until this machine has the address on which the service listens."""
    if lacks_address(host):
        click.echo(f"waiting until this machine has the address {host} (--listen)", err=True)
    while lacks_address(host):
        sleep(LINK_POLL_S)


def wait_for_chain(request: Callable[[], Result]) -> Result:
    """Repeat `request` until the chain answers it. Only the first failure is printed."""
    pause_s = 0.0
    while True:
        try:
            return request()
        except (NetworkReplaced, RpcRefused, TransactionUnknown):
            raise
        except ChainUnreachable as error:
            if not pause_s:
                click.echo(f"waiting for the chain: {plain(str(error))}", err=True)
        pause_s = min(pause_s + 1, RESTART_AFTER_S)
        sleep(pause_s)

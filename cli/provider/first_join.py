"""Lets `cyxnode up INVITE` wait for a network that is off when the home first joins it."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING

import click

from ...client.network.chain_check import NetworkUnreachable
from ...client.network.joining import contact_network
from ...common.systemd import is_service
from ...node.process import NodeProcess
from ...protocol.errors import CyxError
from ..node.run import check_machine_settings
from ..node.starting import StartLoop
from ..options.configured import DISPLAY_NAME

if TYPE_CHECKING:
    from collections.abc import Callable

    from .options import UpConfig


def join_when_back(
    ctx: click.Context, options: UpConfig, outage: NetworkUnreachable, join: Callable[[], None]
) -> StartLoop | None:
    """Call `join` once the network answers, and return the loop that has waited, or None if the process is stopped."""
    profile = options.profile

    async def find_outage() -> NetworkUnreachable | None:
        with suppress(CyxError):  # `join` reports a refusal.
            try:
                await contact_network(profile.home, outage.invite, ctx.meta.get(DISPLAY_NAME, ""))
            except NetworkUnreachable as error:
                return error if error.is_outage else None
        return None

    check_machine_settings(options)
    takes_lock = not options.service and NodeProcess(profile.home / profile.name).find() is None
    loop = StartLoop(
        replace(options, profile=replace(profile, rpc=outage.invite.rpc)),
        {} if takes_lock else None,
        is_service=is_service() or bool(outage.invite.token),  # Only the founder's node can enrol a member.
        is_local=options.local,
        find_outage=find_outage,
    )
    return loop if loop.run(join, outage) else None

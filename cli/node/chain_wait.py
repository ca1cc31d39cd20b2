"""Lets a group's node be started while the founder's PC is off."""

from __future__ import annotations

from contextlib import suppress

import click
import trio

from ...client.profile import Profile
from ...common.text import plain
from ...node.process import NodeProcess
from ...protocol.errors import ChainUnreachable, RpcRefused
from ...protocol.limits.job import PROVIDER_POLL_S
from ..chain.session import open_wallet
from ..options.serving import run_with_graceful_stop
from .config import NodeConfig


def wait_for_founder(options: NodeConfig) -> bool:
    """Wait until the chain of a group answers. Return False if the node is stopped meanwhile."""
    from ...client.network.outage import joined_policy

    profile = options.profile
    policy = joined_policy(profile.home, profile.rpc)
    if not policy.is_group or trio.run(_chain_answers, profile):
        return True
    is_back = False

    async def wait(stop: trio.Event) -> None:
        nonlocal is_back
        click.echo(f"waiting: {plain(policy.chain_outage)}; the node starts when it is back", err=True)
        while not is_back:
            with trio.move_on_after(PROVIDER_POLL_S):
                return await stop.wait()
            is_back = await _chain_answers(profile) and not stop.is_set()

    with NodeProcess(profile.identity()[1]).claimed():
        run_with_graceful_stop(wait, until_stdin_closes=options.until_stdin_closes)
    return is_back


async def _chain_answers(profile: Profile) -> bool:
    try:
        with suppress(RpcRefused):  # The node's start reports a refusal.
            async with open_wallet(profile.rpc, profile.program, profile.identity()[0]) as wallet:
                await wallet.ledger.slot()
    except ChainUnreachable:
        return False
    return True

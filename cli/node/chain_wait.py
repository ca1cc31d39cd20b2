"""Lets a group's node be started while the founder's PC is off."""

from __future__ import annotations

import json
import math
from contextlib import suppress

import click
import trio

from ...client.profile import Profile
from ...common.text import plain
from ...node.process import NodeProcess
from ...protocol.errors import CauseCode, ChainUnreachable, NetworkReplaced, RpcRefused
from ...protocol.limits.job import PROVIDER_POLL_S
from ..chain.session import open_wallet
from ..options.serving import run_with_graceful_stop
from .config import NodeConfig


def wait_for_founder(options: NodeConfig) -> bool:
    """Wait until the chain of a group answers. Return False if the node is stopped meanwhile.

    Raises ChainUnreachable if the chain is still off after `--wait`, and NetworkReplaced as soon as another network
    answers in its place.
    """
    from ...client.network.outage import joined_policy

    profile = options.profile
    policy = joined_policy(profile.home, profile.rpc)
    if not policy.is_group or (outage := trio.run(_find_outage, profile)) is None:
        return True
    if options.wait_s == 0 or isinstance(outage, NetworkReplaced):
        raise outage
    is_stopped = False

    async def wait(stop: trio.Event) -> None:
        nonlocal outage, is_stopped
        _report_wait(options, plain(policy.chain_outage))
        deadline_s = trio.current_time() + (options.wait_s or math.inf)
        while outage is not None and trio.current_time() < deadline_s and not stop.is_set():
            with trio.move_on_at(min(deadline_s, trio.current_time() + PROVIDER_POLL_S)):
                await stop.wait()
                break
            outage = await _find_outage(profile)
            if isinstance(outage, NetworkReplaced):
                break
        is_stopped = stop.is_set()

    with NodeProcess(profile.identity()[1]).claimed():
        run_with_graceful_stop(wait, until_stdin_closes=options.until_stdin_closes)
    if outage is not None and not is_stopped:
        raise outage
    return not is_stopped


def _report_wait(options: NodeConfig, cause: str) -> None:
    click.echo(f"waiting: {cause}; the node starts when it is back", err=True)
    if options.as_json:
        fields = {"ready": False, "waiting": cause, "cause_codes": [CauseCode.NO_CHAIN], "wait_s": options.wait_s}
        # A program that gives no --wait takes the first line of standard output for the ready line.
        click.echo(json.dumps(fields), err=options.wait_s is None)


async def _find_outage(profile: Profile) -> ChainUnreachable | None:
    try:
        with suppress(RpcRefused):  # The node's start reports a refusal.
            async with open_wallet(profile.rpc, profile.program, profile.identity()[0]) as wallet:
                await wallet.ledger.slot()
    except ChainUnreachable as error:
        return error
    return None

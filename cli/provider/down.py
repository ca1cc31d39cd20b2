"""`cyxnode down`: stops a node without losing work or deposits, and reports when its stake unlocks."""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from contextlib import AsyncExitStack
from functools import partial

import click
import trio

from ...client.profile import Profile, identity_folder, load_key
from ...client.programs import ProgramFiles
from ...common.options import Duration
from ...common.text import utc_text
from ...node.network import local, staking
from ...node.network.provider_service import UserService
from ...node.network.staking import StakeReport, cyx, duration
from ...node.network.stopping import stop_node
from ...node.process import DRAIN_MAX_S, NodeProcess
from ...node.saved_choices import SavedChoices
from ...node.status.extension import has_jobs_that_a_pause_ends
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import CyxError, LocalError
from ..chain.session import open_wallet
from ..options.display import current_display
from ..options.settings import profile_options


@click.command()
@profile_options("node")
@click.option("--unstake", is_flag=True, help="Also move the free stake and the earnings to the node's wallet.")
@click.option(
    "--timeout",
    type=Duration(0, DRAIN_MAX_S),
    default="15m",
    show_default=True,
    help="Maximum time that the node stays for its own claims and its juries. With 0 it makes no claim, and its "
    "contracts continue after `cyxnode up`. A bare number is in seconds.",
)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def down(profile: Profile, unstake: bool, timeout: float, as_json: bool) -> None:
    """Stop the node gracefully, and show when its stake comes back.

    The node stops bidding, leaves the juror registries, and finishes the claims that are being verified. On a network
    with a member list, its jobs continue after `cyxnode up`. On an open network, it claims its running jobs and closes
    their contracts. A running script ends for good unless its buyer chose --restart.

    Its systemd service is removed. Keys and saved options stay, so `cyxnode up` resumes.
    """
    notify: Callable[[str], None] = partial(click.echo, err=as_json)
    folder = identity_folder(profile.home, profile.name)
    process = NodeProcess(folder)
    record = process.find()
    if record is not None:
        drain_note = ": it saves its work and finishes its juries first" if timeout else ""
        notify(f"stopping the node (process {record.pid}){drain_note}")
        if has_jobs_that_a_pause_ends(folder):
            notify("a running script ends for good unless its buyer chose --restart; its files wait for `cyxnode up`")
        stop_node(process, timeout)
    removed = UserService(profile.home, profile.name).remove()
    if record is None and folder.exists() and ProgramFiles(folder).host_lock.held_by_another():
        fix = "stop it with Ctrl-C or SIGTERM; it is probably a buyer"
        raise LocalError(f"another program is using the identity {folder}", field="name", fix=fix)
    notify(
        ("the node has stopped" if record else "no node is running") + ("; its service is removed" if removed else "")
    )

    report = None
    key_path = profile.key or folder / "key.json"
    local_chain_stopped = bool(SavedChoices.load(folder).chosen.get("local")) and (profile.home / local.FOLDER).exists()
    local_chain_stopped = local_chain_stopped and not local.is_running(profile.home)
    if local_chain_stopped:
        local.forget_local_settings(profile.home)  # left behind if the node was killed
    if local_chain_stopped and not unstake:
        notify("the local network is stopped too; `cyxnode up` brings it back with all balances")
    elif key_path.exists():
        pools = {bytes.fromhex(pool) for pool in record.facts.get("pools", ())} if record else set()
        try:
            report = trio.run(_settle, profile, load_key(key_path), pools, unstake, local_chain_stopped)
        except CyxError as error:
            if unstake:
                raise
            click.echo(f"warning: the stake could not be read: {error}", err=True)
    if as_json:
        stake = report and report.to_json()
        click.echo(json.dumps({"stopped": record is not None, "service_removed": removed, "stake": stake}))
    elif report is not None:
        if unstake or current_display().shows_prices:
            click.echo("\n".join(stake_lines(report, time.time())))
        if report.open_contracts:
            click.echo(f"open contracts: {report.open_contracts}; `cyxnode up` continues them")
    if report is not None and report.undecided_claims:
        deposits = f"it loses {cyx(report.in_contracts)} of deposits if it stays away"
        text = f"{report.undecided_claims} of the node's claims are not approved yet; {deposits}"
        click.echo(f"warning: {text} (fix: run `cyxnode up` now, and `cyxnode down` again later)", err=True)


def stake_lines(report: StakeReport, now_s: float) -> list[str]:
    """Return lines that say how much is staked, and when and how each part can be withdrawn."""
    lines = [f"moved {cyx(report.withdrawn)} to the node's wallet"] if report.withdrawn else []
    lines.append(f"stake: {cyx(report.stake)}; escrow balance: {cyx(report.balance)}")
    if report.free or report.balance:
        lines.append(f"  {cyx(report.free + report.balance)} can be withdrawn now: cyxnode down --unstake")
    if report.in_registrations:
        wait_s = report.unlocks_in_s
        time_text = f"in {duration(wait_s)} ({utc_text(round(now_s + wait_s))})" if wait_s else "when they expire"
        lines.append(
            f"  {cyx(report.in_registrations)} of juror registrations unlock {time_text}; then: cyxnode down --unstake"
        )
    if report.in_contracts:
        lines.append(f"  {cyx(report.in_contracts)} of deposits unlock when their claims are approved")
    return lines


async def _settle(
    profile: Profile, key: KeyPair, pools: set[bytes], unstake: bool, local_chain_stopped: bool
) -> StakeReport | None:
    """End leftover juror registrations, withdraw the free funds if `unstake` is set, and report the stake."""
    async with AsyncExitStack() as stack:
        rpc = profile.rpc
        program = profile.program
        if local_chain_stopped:
            rpc, program = await local.start_local_chain(stack, profile.home)
        ledger = (await stack.enter_async_context(open_wallet(rpc, program, key))).ledger
        await staking.leave_registries(ledger, pools)
        return await staking.report_stake(ledger, pools, await staking.withdraw_free(ledger) if unstake else 0)

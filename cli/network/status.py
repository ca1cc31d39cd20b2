"""`cyxnode network status`: the members of the home's network, and what its open jobs wait for."""

from __future__ import annotations

import json
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING

import click
import msgspec
import trio

from ...client.config import load_config
from ...client.network.locating import follow_moves
from ...client.seeds import SeedSources, current_sources
from ...common.garbage import collecting_rarely
from ...common.options import Heading, option
from ...common.text import SILENCE_CAUSES, aligned, plain
from ...protocol.errors import TransientError
from ...protocol.units import NodeId
from ..options.seeding import IN_HOME, seed_options
from ..options.settings import home_option, program_option

if TYPE_CHECKING:
    from ...client.network.roster import DeviceRow
    from ...node.network.homes import MembershipStatus
    from ...node.status.status import MemberRow, NetworkStatus


@click.command()
@home_option
@option(
    "--rpc",
    "--url",
    default=None,
    env=True,
    shared=True,
    help="Solana RPC URL (default: the joined network's).",
    group=Heading.CONNECTION,
)
@program_option
@seed_options(IN_HOME)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
@collecting_rarely()
def status(home: Path, rpc: str | None, program: str | None, bootstrap: SeedSources, as_json: bool) -> None:
    """Show the members with their GPUs, who is online, busy, paused or missing, and what your open jobs wait for. It
    needs no running node. The exit code is 4 if the chain or the bootstrap node cannot be reached."""
    from ...node.network.homes import current_providers, membership_status
    from .homes import membership_lines

    network = trio.run(_survey, home, rpc, program, _follow_network(home, rpc, bootstrap))
    is_excluded = any(problem.code == "membership" for problem in network.problems)
    membership = None if is_excluded else membership_status(home, network.members)
    home_lines = []
    if membership is not None:
        network = msgspec.structs.replace(network, members=current_providers(membership, network.members))
        home_lines = ["", *map(plain, membership_lines(membership, network.members))]
    if as_json:
        click.echo(json.dumps(msgspec.to_builtins(network) | {"membership": msgspec.to_builtins(membership)}))
    else:
        click.echo("\n".join(network_lines(with_home_names(network, membership)) + home_lines))
    if network.problems:
        raise click.exceptions.Exit(TransientError.exit_code)


def _follow_network(home: Path, rpc: str | None, bootstrap: SeedSources) -> SeedSources:
    """Return the current bootstrap addresses, asking known members if the network has moved.

    The members come from earlier runs of this command, since a home that has never bought or sold knows no other peers.
    """
    from ...client.network.roster import load_roster

    joined_rpc = load_config(home).network.get("rpc", "")
    follow_moves(
        home,
        joined_rpc,
        {NodeId(member.node): member.addresses for member in load_roster(home).members if member.addresses},
    )
    return current_sources(home, rpc or joined_rpc, bootstrap)


async def _survey(home: Path, rpc: str | None, program: str | None, bootstrap: SeedSources) -> NetworkStatus:
    from ...node.status.home import HomeReader
    from ...node.status.network import NetworkWatcher

    watcher = NetworkWatcher(home, rpc, program, bootstrap)
    reader = HomeReader(home, None, rpc, program, network=watcher)
    await reader.status()  # The first call passes the open jobs to the watcher.
    await watcher.survey_once()
    network = (await reader.status()).network
    assert network is not None, "the reader has a watcher"
    return network


def with_home_names(network: NetworkStatus, membership: MembershipStatus | None) -> NetworkStatus:
    """Give each member without a display name the name of its home, by which the other commands call it."""
    names = {node: home.name for home in (membership.homes if membership else ()) for node in home.nodes}
    members = (msgspec.structs.replace(row, name=row.name or names.get(row.node, "")) for row in network.members)
    return msgspec.structs.replace(network, members=tuple(members))


def network_lines(network: NetworkStatus) -> list[str]:
    """Format a network's status. Every line is sanitised with `plain`, since peers wrote some of the text."""
    findings = *network.problems, *network.warnings
    lines = [line for finding in findings for line in (f"! {finding.text}", f"  {finding.fix}") if line.strip()]
    if network.members:
        lines += [""] * bool(lines) + list(_member_lines(network))
    elif not network.problems:
        lines.append("No provider has joined yet. Start one with `cyxnode up`.")
    if network.jobs:
        lines += ["", "Open jobs", *_job_lines(network)]
    return [plain(line) for line in lines]


def _member_lines(network: NetworkStatus) -> Iterator[str]:
    states = [member.state for member in network.members]
    counts = ", ".join(f"{states.count(state)} {state}" for state in sorted(set(states)))
    yield f"Members{f' of {network.name}' if network.name else ''}: {counts}"
    # A name stands between two left-to-right cells, so one in a right-to-left script cannot reorder the row.
    rows = [
        (
            member.short_id,
            member.name or "-",
            _state_text(member),
            _role_text(member),
            member.release or "-",
            "; ".join(map(_device_text, member.devices)) or "unknown",
        )
        for member in network.members
    ]
    yield from (f"  {line}" for line in aligned([("id", "name", "state", "role", "release", "hardware"), *rows]))
    if "missing" in states:
        yield f"A missing member does not answer: {SILENCE_CAUSES}."


def _state_text(member: MemberRow) -> str:
    if member.state not in ("missing", "unknown"):
        return member.state
    return f"{member.state}, last seen {datetime.fromtimestamp(member.last_seen_ms / 1_000):%m-%d %H:%M}"


def _role_text(member: MemberRow) -> str:
    return ", ".join(["worker"] * (bool(member.devices) and not member.judge_only) + ["juror"] * member.juror) or "-"


def _device_text(device: DeviceRow) -> str:
    usage = [f"{count} {state}" for count, state in ((device.busy, "busy"), (device.paused, "paused")) if count]
    text = f"{device.slots} × {device.name}, {device.memory_mb / 1_000:.1f} GB"
    return f"{text} ({', '.join(usage)})" if usage and device.slots > 1 else text


def _job_lines(network: NetworkStatus) -> Iterator[str]:
    members = {member.node: member for member in network.members}
    for job in network.jobs:
        yield f"  {job.job_id[:10]}  {job.name} ({job.role}, {job.status}) waits for {job.waits_for}"
        for node in job.nodes:
            if (member := members.get(node)) is None:
                yield f"    {node[:8]}: removed from the network"
            else:
                yield f"    {f'{member.short_id} {member.name}'.strip()}: {_state_text(member)}"
        if job.fix:
            yield f"    {job.fix}"

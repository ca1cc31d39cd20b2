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
from ...common.options import option
from ...common.text import aligned, plain
from ...protocol.errors import TransientError
from ...protocol.units import NodeId
from ..options.seeding import IN_HOME, seed_options
from ..options.settings import home_option, program_option

if TYPE_CHECKING:
    from ...dashboard.status import DeviceRow, MemberRow, NetworkStatus


@click.command()
@home_option
@option("--rpc", "--url", default=None, env=True, shared=True, help="Solana RPC URL (default: the joined network's).")
@program_option
@seed_options(IN_HOME)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def status(home: Path, rpc: str | None, program: str | None, bootstrap: SeedSources, as_json: bool) -> None:
    """Show the members with their GPUs, who is online, busy, paused or missing, and what your open jobs wait for. It
    needs no running node. The exit code is 4 if the chain or the bootstrap node cannot be reached."""
    found = trio.run(_survey, home, rpc, program, _follow_network(home, rpc, bootstrap))
    click.echo(json.dumps(msgspec.to_builtins(found)) if as_json else "\n".join(network_lines(found)))
    if found.problems:
        raise click.exceptions.Exit(TransientError.exit_code)


def _follow_network(home: Path, rpc: str | None, bootstrap: SeedSources) -> SeedSources:
    """A home that has never bought or sold knows members only from earlier surveys."""
    from ...dashboard.roster import load_roster

    joined = load_config(home).network.get("rpc", "")
    follow_moves(home, joined, {NodeId(one.node): one.addresses for one in load_roster(home).members if one.addresses})
    return current_sources(home, rpc or joined, bootstrap)


async def _survey(home: Path, rpc: str | None, program: str | None, bootstrap: SeedSources) -> NetworkStatus:
    from ...dashboard.home import HomeReader
    from ...dashboard.network import NetworkWatcher

    watcher = NetworkWatcher(home, rpc, program, bootstrap)
    reader = HomeReader(home, None, rpc, program, network=watcher)
    await reader.status()  # tells the watcher of the open jobs
    await watcher.survey_once()
    found = (await reader.status()).network
    assert found is not None, "the reader has a watcher"
    return found


def network_lines(network: NetworkStatus) -> list[str]:
    """For a terminal. Every line passes through `plain`, since peers wrote some of the text."""
    lines = [line for one in network.problems for line in (f"! {one.text}", f"  {one.fix}") if line.strip()]
    if network.members:
        lines += [""] * bool(lines) + list(_members(network))
    elif not network.problems:
        lines.append("No provider has joined yet. Start one with `cyxnode up`.")
    if network.jobs:
        lines += ["", "Open jobs", *_jobs(network)]
    return [plain(line) for line in lines]


def _members(network: NetworkStatus) -> Iterator[str]:
    states = [one.state for one in network.members]
    counts = ", ".join(f"{states.count(state)} {state}" for state in sorted(set(states)))
    yield f"Members{f' of {network.name}' if network.name else ''}: {counts}"
    # A name stands between two left-to-right cells, so one in a right-to-left script cannot reorder the row.
    rows = [
        (one.short_id, one.name or "-", _state(one), _role(one), "; ".join(map(_device, one.devices)) or "unknown")
        for one in network.members
    ]
    yield from (f"  {line}" for line in aligned([("id", "name", "state", "role", "hardware"), *rows]))


def _state(member: MemberRow) -> str:
    if member.state not in ("missing", "unknown"):
        return member.state
    return f"{member.state}, last seen {datetime.fromtimestamp(member.last_seen_ms / 1_000):%m-%d %H:%M}"


def _role(member: MemberRow) -> str:
    return ", ".join(["worker"] * (bool(member.devices) and not member.judge_only) + ["juror"] * member.juror) or "-"


def _device(device: DeviceRow) -> str:
    use = [f"{count} {what}" for count, what in ((device.busy, "busy"), (device.paused, "paused")) if count]
    text = f"{device.slots} × {device.name}, {device.memory_mb / 1_000:.1f} GB"
    return f"{text} ({', '.join(use)})" if use and device.slots > 1 else text


def _jobs(network: NetworkStatus) -> Iterator[str]:
    members = {one.node: one for one in network.members}
    for job in network.jobs:
        yield f"  {job.job_id[:10]}  {job.name} ({job.role}, {job.status}) waits for {job.waits_for}"
        for one in (members[node] for node in job.nodes):
            yield f"    {f'{one.short_id} {one.name}'.strip()}: {_state(one)}"
        if job.fix:
            yield f"    {job.fix}"

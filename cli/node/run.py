"""`cyxnode run`: a node that sells compute and verifies that of others."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import structlog
import trio

from ...common.options import options_from
from ...node.process import NodeProcess
from ...node.reachability import reachability_line
from ...p2p.limits.transport import STOP_TIMEOUT_S
from ...protocol.contract.footprint import mbit_text
from ...protocol.limits.deal import LEAVING_S
from ...protocol.units import base58, format_cyx
from ..options.paying import send_policy
from ..options.serving import run_until_told, say_ready
from .config import NodeConfig

if TYPE_CHECKING:
    from ...node.provider import AdjustSettings, Provider
    from ...scheduler.node import Duties, Node

log = structlog.get_logger()


@click.command()
@options_from(NodeConfig, "options")
def run(options: NodeConfig) -> None:
    """Run a node: it stakes, bids for jobs, runs them, verifies the work of others, and is paid."""
    is_fixed = click.get_current_context().get_parameter_source("stake") is not click.core.ParameterSource.DEFAULT
    run_node(options, options.profile.identity()[1], partial(serve, options, fixed_stake=is_fixed))


def run_node(options: NodeConfig, folder: Path, main: Callable[[trio.Event], Awaitable[None]]) -> None:
    """Run `main` as the one node process of the identity in `folder`. Its event is set when it should stop."""
    process = NodeProcess(folder)
    with process.claimed():
        within_s = LEAVING_S + STOP_TIMEOUT_S
        run_until_told(main, until_stdin_closes=options.until_stdin_closes, within_s=within_s, extra_s=process.drain_s)


async def serve(
    options: NodeConfig, told_to_stop: trio.Event, adjust: AdjustSettings | None = None, *, fixed_stake: bool
) -> None:
    """Run the node until it is told to stop."""
    from ...node.provider import open_provider

    say = partial(_say, options.as_json)
    async with open_provider(options, say, adjust, send_policy(), fixed_stake=fixed_stake) as provider:
        greet(options, provider, await _why_no_sales(provider.node))
        await told_to_stop.wait()
        await _leave(provider.node, NodeProcess(options.profile.identity()[1]), say)


async def _leave(node: Node, process: NodeProcess, say: Callable[[str], None]) -> None:
    """After `cyxnode down`, hand the jobs over and finish open claims and juries. After a signal the machine may be
    about to lose power, so no claim is made."""

    def report(duties: Duties) -> None:
        say(f"waiting for {duties.claims} of this node's contracts, and {duties.juries} claims that it verifies")

    process.enter("stopping")
    drain_s = process.drain_s()
    what = "leaving the juror registries"
    if node.duties().claims:
        what = "claiming the work in hand" if drain_s else "open contracts continue when the node is started again"
    say(f"stopping within {LEAVING_S + drain_s:.0f} s: {what}; a second signal exits immediately")
    await node.leave(drain=bool(drain_s))
    with trio.move_on_after(drain_s):
        await node.wait_for_duties(report)


async def _why_no_sales(node: Node) -> str:
    """Empty unless too few jurors are registered. Who is online is not known yet."""
    from ...dashboard.diagnosis import OtherJurors, missing_jurors
    from ...dashboard.node import registered_jurors

    least = node.settings.judges_least if node.settings.provider else 0
    if not least or (jurors := await registered_jurors(node)) is None:
        return ""
    found = missing_jurors(OtherJurors(len(jurors), len(jurors)), least)
    return f"{found.text} {found.fix}" if found else ""


def greet(options: NodeConfig, provider: Provider, cannot_sell: str = "") -> None:
    """Say that the node is ready: who it is, what it offers at which price, and how it can be reached."""
    from ...client.compose import as_measured_transport
    from ...executor.worker.sandbox import NO_SANDBOX
    from ...node.qualification import slot_lines
    from ..models.text import registry_facts, registry_lines

    ports = provider.ports
    running = provider.node
    registry = provider.models
    url = provider.url
    node = base58(ports.key.node_id)
    about = running.compute.description
    addresses = ports.transport.addresses()
    reach = reachability_line(as_measured_transport(ports.transport).reach_report, options.listen[1])
    rate = running.settings.rate_micro_per_s
    lines = [
        f"node {node} {'started' if cannot_sell or running.offers.paused else 'ready'}",
        *([cannot_sell] if cannot_sell else []),
        f"computes on {about['device']}, sandbox {about['sandbox']}, for {format_cyx(rate)} CYX/s",
        *slot_lines(running.compute.slots, about),
        *(f"paused: {why}" for why in dict.fromkeys(running.offers.paused.values())),
        *(
            [f"no sandbox: {NO_SANDBOX}; `cyxnode doctor` explains how to get one"]
            if about["sandbox"] == "none"
            else ()
        ),
        f"assumes an upload speed of {mbit_text(running.offers.uplink_bytes_per_s)} (--uplink)",
        *addresses,
        *filter(None, [str(provider.forwarding)]),
        reach,
        *(registry_lines(registry) if registry else ()),
        f"dashboard {url}",
        *([f"metrics {url}/metrics"] if options.metrics else ()),
    ]
    facts: dict[str, Any] = dict(
        node=node,
        pools=[pool.hex() for pool in running.bidder.pools],
        addresses=addresses,
        sandbox=about["sandbox"],
        device=about["device"],
        **{key: about[key] for key in ("gpu_problem", "gpu_fix", "kernel_fallback") if key in about},
        slots=[asdict(slot) for slot in running.offers.slot_status()],
        metrics=url if options.metrics else "",
        dashboard=url,
        reach=reach,
        upnp=str(provider.forwarding),
        models=registry_facts(registry) if registry else [],
        rate_micro_per_s=rate,
        cannot_sell=cannot_sell,
    )
    NodeProcess(options.profile.home / options.profile.name).enter("ready", facts)
    say_ready(options.as_json, "\n  ".join(lines), **facts)


def _say(as_json: bool, line: str) -> None:
    log.info("told", line=line)
    if not as_json:
        click.echo(line)

"""`cyxnode run`: a node that sells compute and verifies that of others."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import asdict, replace
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import structlog
import trio
from click.core import ParameterSource

from ...client.network.display import Display
from ...common.disk_space import ignoring_full_disk
from ...common.extensions import parts
from ...common.options import options_from
from ...common.systemd import is_service
from ...common.text import plain
from ...node.expected_gpu import start_with_gpu
from ...node.legacy.first_release import retire_choices
from ...node.network.staking import StakePlan, plan_stake
from ...node.owner.chosen_hours import describe_override, forget_chosen_hours
from ...node.process import NodeProcess
from ...node.reachability import reachability_line
from ...node.status.extension import script_consent, scripts_text
from ...node.status.page.key import KEY_FILE, dashboard_line
from ...protocol.contract.footprint import mbit_text
from ...protocol.limits.deal import LEAVING_S
from ...protocol.units import base58, format_cyx
from ..chain.session import on_terminal, open_wallet
from ..notices import warn
from ..options.display import request_prices
from ..options.paying import send_policy
from ..options.serving import print_ready
from .config import NodeConfig
from .consent import confirm_replacement
from .extension import RunOptions
from .listening import FIRST_PORT, PORTS_TRIED, join_lines, listen_address
from .settings import settings_in_force
from .starting import StartLoop
from .wsl import check_when_idle

if TYPE_CHECKING:
    from ...node.provider import AdjustSettings, Provider
    from ...protocol.ports.compute import Compute
    from ...scheduler.node import Duties, Node, NodeSettings

log = structlog.get_logger()


@click.command()
@options_from(NodeConfig, "options")
def run(options: NodeConfig) -> None:
    """Run a node: it stakes, bids for jobs, runs them, verifies the work of others, and is paid."""
    ctx = click.get_current_context()
    for run_options in parts(RunOptions):
        run_options.apply(ctx, options)
    check_when_idle(options, is_new=ctx.get_parameter_source("when_idle") is ParameterSource.COMMANDLINE)
    is_fixed = ctx.get_parameter_source("stake") is not ParameterSource.DEFAULT
    if ctx.get_parameter_source("rate") is not ParameterSource.DEFAULT:
        request_prices(ctx)
    key_pair, folder = options.profile.identity()
    retire_choices(options.profile.home, key_pair.node_id, warn)
    has_new_hours = ctx.get_parameter_source("hours") is ParameterSource.COMMANDLINE

    async def adjust(settings: NodeSettings, _: Compute) -> NodeSettings:
        if has_new_hours:  # This comes late, so that a start that fails keeps the hours from the studio.
            forget_chosen_hours(folder)
        return settings

    options = replace(options, listen=listen_address(ctx, options, range(FIRST_PORT, FIRST_PORT + PORTS_TRIED)))
    check_machine_settings(options)
    settings = settings_in_force(
        ctx, folder, lambda name: ctx.get_parameter_source(name) is not ParameterSource.DEFAULT
    )
    loop = StartLoop(options, settings, is_service=is_service())
    is_confirmed = cache(partial(_confirm_lost_stake, options, folder))

    def start() -> None:
        loop.run_node(partial(serve, options, loop, adjust, fixed_stake=is_fixed, replaces_stake=is_confirmed()))

    loop.run(start)


def check_machine_settings(options: NodeConfig) -> None:
    """Raise LocalError for what would stop the node anyway, before it waits for its chain or stakes."""
    from ...executor.sandbox.sandbox import require_sandbox
    from ...node.provider import check_simulated

    check_simulated(options)
    if options.simulated is None:
        require_sandbox(options.sandbox)


def _confirm_lost_stake(options: NodeConfig, folder: Path) -> bool:
    """Return whether the node has lost stake that is not free, and a user at a terminal agrees to replace it."""
    if options.faucet or not on_terminal() or not NodeProcess(folder).has_run():
        return False
    profile = options.profile

    async def read_plan() -> StakePlan:
        async with open_wallet(profile.rpc, profile.program, profile.identity()[0]) as wallet:
            return await plan_stake(wallet.ledger, options.stake)

    plan = trio.run(read_plan)
    return plan.replaces_loss and confirm_replacement(plan)


async def serve(
    options: NodeConfig,
    loop: StartLoop,
    adjust: AdjustSettings,
    stop: trio.Event,
    *,
    fixed_stake: bool,
    replaces_stake: bool,
) -> None:
    """Run the node until `stop` is set, and then leave the network."""
    from ...node.provider import open_provider
    from ...scheduler.wire.supervision import plain_nursery

    notify = partial(_notify, options.as_json)
    process = NodeProcess(options.profile.identity()[1])
    has_started = trio.Event()
    async with plain_nursery() as nursery, AsyncExitStack() as stack:

        async def start() -> Provider:
            context = open_provider(
                options, notify, adjust, send_policy(), fixed_stake=fixed_stake, replaces_stake=replaces_stake
            )
            return await stack.enter_async_context(context)

        nursery.start_soon(loop.watch_chain, has_started)
        provider = await start_with_gpu(start, process, stop)
        has_started.set()
        if provider is None:
            return
        if provider.first_measurement is not None and not stop.is_set():
            await provider.first_measurement()
        if cannot_sell := await _why_no_sales(provider.node):
            provider.observer.shortage_reported.set()
        report_ready(options, provider, cannot_sell)
        await stop.wait()
        await _leave(provider.node, process, notify)


async def _leave(node: Node, process: NodeProcess, notify: Callable[[str], None]) -> None:
    """Leave the network before the process exits.

    After `cyxnode down`, the node finishes its open claims and jury duties. After a plain
    signal it makes no claim, because the machine may be about to lose power.
    """

    def report(duties: Duties) -> None:
        notify(f"waiting for {duties.claims} of this node's contracts, and {duties.juries} claims that it verifies")

    process.enter("stopping")
    drain_s = process.drain_s()
    action = "leaving the juror registries"
    if node.worker.runs:
        hands_over = drain_s and not node.party.policy.queues_jobs
        action = "claiming the work in hand" if hands_over else "open contracts continue when the node is started again"
    notify(f"stopping within {LEAVING_S + drain_s:.0f} s: {action}; a second signal exits immediately")
    await node.leave(drain=bool(drain_s))
    with trio.move_on_after(drain_s):
        await node.wait_for_duties(report)


async def _why_no_sales(node: Node) -> str:
    """Return a warning if too few jurors are registered for the node to bid, or else an empty string.

    All registered jurors count as online, since the node has not discovered its peers yet.
    """
    from ...node.status.diagnosis import OtherJurors, missing_jurors
    from ...node.status.node import registered_jurors

    min_jurors = node.settings.judges_least if node.settings.provider else 0
    if not min_jurors or (jurors := await registered_jurors(node)) is None:
        return ""
    finding = missing_jurors(OtherJurors(len(jurors), len(jurors)), min_jurors)
    return f"{finding.text} {finding.fix}" if finding else ""


def report_ready(options: NodeConfig, provider: Provider, cannot_sell: str = "") -> None:
    """Print the node's id, hardware, price and addresses, and mark its process as ready."""
    from ...client.compose import as_measured_transport
    from ...executor.sandbox.sandbox import NO_SANDBOX
    from ...node.qualification import slot_lines

    ports = provider.ports
    node = provider.node
    served = provider.served
    url = provider.url
    node_id = base58(ports.key.node_id)
    description = node.compute.description
    addresses = ports.transport.addresses()
    reach = reachability_line(as_measured_transport(ports.transport).reach_report, options.listen[1])
    rate = node.settings.rate_micro_per_s
    price = f", for {format_cyx(rate)} CYX/s" if Display(node.party.wire.policy).shows_prices else ""
    if options.price_rule is not None:
        price = f", at the prices of {plain(str(options.price_rule))}"
    folder = options.profile.home / options.profile.name
    key_file = str((folder / KEY_FILE).absolute())
    hours_override = describe_override(folder, options.owner.hours)
    script_homes, damaged_consent = script_consent(folder) if node.settings.provider else ((), ())
    lines = [
        f"node {node_id} {'started' if cannot_sell or node.offers.paused else 'ready'}",
        *([cannot_sell] if cannot_sell else []),
        f"computes on {description['device']}, sandbox {description['sandbox']}{price}",
        *slot_lines(node.compute.slots, description),
        *([plain(scripts_text(script_homes))] if script_homes else []),
        *(f"warning: {error}" for error in damaged_consent),
        *([hours_override] if hours_override else []),
        *(f"paused: {reason}" for reason in dict.fromkeys(node.offers.paused.values())),
        *(
            [f"no sandbox: {NO_SANDBOX}; `cyxnode doctor` explains how to get one"]
            if description["sandbox"] == "none"
            else ()
        ),
        *([f"warning: {provider.sleep_warning}"] if provider.sleep_warning else []),
        f"assumes an upload speed of {mbit_text(node.offers.uplink_bytes_per_s)} (--uplink)",
        *addresses,
        *join_lines(options, addresses),
        *filter(None, [str(provider.forwarding)]),
        reach,
        *(served.report_lines() if served else ()),
        dashboard_line(url, key_file),
        *([f"metrics {url}/metrics"] if options.metrics else ()),
    ]
    fields: dict[str, Any] = dict(
        node=node_id,
        pools=[pool.hex() for pool in node.leaser.pools],
        addresses=addresses,
        sandbox=description["sandbox"],
        device=description["device"],
        **{key: description[key] for key in ("gpu_problem", "gpu_fix", "kernel_fallback") if key in description},
        slots=[asdict(slot) for slot in node.offers.slot_status()],
        metrics=url if options.metrics else "",
        dashboard=url,
        dashboard_key_file=key_file,
        reach=reach,
        upnp=str(provider.forwarding),
        models=served.report_json() if served else [],
        rate_micro_per_s=rate,
        **({} if options.price_rule is None else {"price_rule": str(options.price_rule.absolute())}),
        hours=None if options.owner.hours is None else str(options.owner.hours),
        cannot_sell=cannot_sell,
        scripts_from=script_homes,
        sleep_warning=provider.sleep_warning,
    )
    NodeProcess(folder).enter("ready", fields)
    print_ready(options.as_json, "\n  ".join(lines), **fields)


def _notify(as_json: bool, line: str) -> None:
    log.info("told", line=line)
    if not as_json:
        with ignoring_full_disk():
            click.echo(line)

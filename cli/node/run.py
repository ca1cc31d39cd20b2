"""`cyxnode run`: a node that sells compute and verifies that of others."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import structlog
import trio

from ...client.profile import program_id
from ...client.seeds import seeds
from ...p2p.limits.transport import STOP_TIMEOUT_S
from ...protocol.contract.footprint import mbit_text
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import LocalError
from ...protocol.limits.deal import LEAVING_S
from ...protocol.limits.shared import MICRO
from ...protocol.ports.compute import Compute
from ...protocol.units import base58, format_cyx
from ..options.declare import filled_from, options_from
from ..options.discovering import wants_lan
from ..options.paying import send_policy
from ..options.serving import run_until_told, say_ready
from .config import NodeConfig
from .process import NodeProcess
from .reach import tell_changes, told
from .uplink import uplink_bytes_per_s

if TYPE_CHECKING:
    from ...executor.device.determinism import Arithmetic
    from ...executor.models.shelf import ModelShelf
    from ...scheduler.node import Node, NodeSettings, Ports
    from .owner.rules import Rule

log = structlog.get_logger()
AdjustSettings = Callable[["NodeSettings", Compute], Awaitable["NodeSettings"]]
"""Changes the settings once the hardware is known, before the node stakes and bids."""


@click.command()
@options_from(NodeConfig, "options")
def run(options: NodeConfig) -> None:
    """Run a node: it stakes, bids for jobs, runs them, verifies the work of others, and is paid."""
    profile = options.profile
    pair, folder = profile.identity()
    peers = seeds(profile.home, options.bootstrap, folder)
    check_simulated(options)
    run_node(options, folder, partial(serve, options, pair, folder, peers))


def check_simulated(options: NodeConfig) -> None:
    """Raises LocalError for simulated work where stake is real."""
    if options.simulated is not None and options.profile.program is not None:
        fix = "remove --simulated: jurors would reject the results"
        raise LocalError("simulated work is allowed only on the local chain", field="simulated", fix=fix)


def run_node(options: NodeConfig, folder: Path, main: Callable[[trio.Event], Awaitable[None]]) -> None:
    """Run `main` as the one node process of the identity in `folder`. Its event is set when it should stop."""
    process = NodeProcess(folder)
    with process.claimed():
        within_s = LEAVING_S + STOP_TIMEOUT_S
        run_until_told(main, until_stdin_closes=options.until_stdin_closes, within_s=within_s, extra_s=process.drain_s)


async def serve(
    options: NodeConfig,
    pair: KeyPair,
    folder: Path,
    peers: tuple[str, ...],
    told_to_stop: trio.Event,
    adjust: AdjustSettings | None = None,
) -> None:
    """Run the node until it is told to stop; then it claims the work that it has done."""
    from ...bootstrap.discovery import Ways, open_discovery
    from ...client.compose import Place, figured, open_ports
    from ...client.hub import allowed_hubs
    from ...executor.compute import NodeCompute
    from ...executor.device.sensors import Sensors
    from ...ledger.journal import FIRST_RELEASE_KEY
    from ...scheduler.node import open_node
    from .hardware import measure_cpu
    from .monitor import open_monitor
    from .owner.enforcer import RuleEnforcer
    from .owner.rules import rules_for

    (host, port), rpc, program = options.listen, options.profile.rpc, program_id(options.profile.program)
    ways = Ways(lan=wants_lan(host, options.mdns))
    place = Place(
        rpc,
        program,
        peers,
        host,
        port,
        deny_list=options.deny_list,
        lan=ways.lan,
        policy=send_policy(),
        hubs=allowed_hubs(options.hub, gated=options.gated_models),
        store_bytes=options.owner.disk_share,
    )
    settings, say, rules = _settings(options, peers), partial(_say, options.as_json), list["Rule"]()

    async def adjusted(ports: Ports, compute: Compute) -> NodeSettings:
        rules.extend(rules_for(options.owner, folder, compute.slots, Sensors()))  # before anything is staked
        chosen = await adjust(settings, compute) if adjust else settings
        if ports.journal.get(FIRST_RELEASE_KEY):
            from ...compat.wallet import affordable_stake

            return replace(chosen, stake=await affordable_stake(ports.ledger, chosen.stake))
        return chosen

    async with (
        open_ports(pair, folder, place, faucet=options.faucet) as ports,
        _open_compute(options) as (compute, shelf),
        open_node(ports, compute, await adjusted(ports, compute), shelf) as node,
        RuleEnforcer(node, compute if isinstance(compute, NodeCompute) else None, rules, say).running(),
        open_discovery(figured(ports.transport), node.presence, ways, compute.pools[0]) as discovery,
        open_monitor(node, discovery, folder, place, options.metrics, say) as url,
    ):
        greet(options, ports, node, shelf, url)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(tell_changes, figured(ports.transport), say, node.presence.announce_capability)
            cpu = next((slot for slot in compute.slots if slot.kind == "cpu"), None)
            if options.simulated is None and options.ray is None and not options.judge_only and cpu is not None:
                nursery.start_soon(measure_cpu, node.shop, cpu, arithmetic_of(options), lambda: bool(node.paused))
            await told_to_stop.wait()
            nursery.cancel_scope.cancel()
        await _leave(node, NodeProcess(folder), say)


async def _leave(node: Node, process: NodeProcess, say: Callable[[str], None]) -> None:
    """Claim the work in hand and leave the juror registries. After `cyxnode down`, also finish open juries."""
    from ...scheduler.deal.duties import Duties, wait_for_duties

    def report(duties: Duties) -> None:
        say(f"waiting for verdicts: {duties.claims} on this node's claims, {duties.juries} from it as a juror")

    process.enter("stopping")
    what = "claiming the work in hand" if node.shop.busy else "leaving the juror registries"
    say(f"stopping: {what}, for at most {LEAVING_S:.0f} s; a second signal exits immediately")
    await node.leave()
    if drain_s := process.drain_s():
        with trio.move_on_after(drain_s):
            await wait_for_duties(node.juror.office, node.shop.pools, report)


def greet(options: NodeConfig, ports: Ports, running: Node, shelf: ModelShelf | None, url: str) -> None:
    """Say that the node is ready: who it is, what it offers at which price, and how it can be reached."""
    from ...client.compose import figured
    from ...executor.worker.sandbox import NO_SANDBOX
    from ..models.shelf import shelf_facts, shelf_lines
    from .hardware import slot_lines

    node, about = base58(ports.key.node_id), running.compute.description
    addresses, reach = ports.transport.addresses(), told(figured(ports.transport).reach_report)
    rate = running.settings.rate_micro_per_s
    lines = [
        f"node {node} ready",
        f"computes on {about['device']}, sandbox {about['sandbox']}, for {format_cyx(rate)} CYX/s",
        *slot_lines(running.compute.slots, about),
        *(f"paused: {why}" for why in dict.fromkeys(running.paused.values())),
        *(
            [f"no sandbox: {NO_SANDBOX}; `cyxnode doctor` explains how to get one"]
            if about["sandbox"] == "none"
            else ()
        ),
        f"assumes an upload speed of {mbit_text(running.uplink_bytes_per_s)} (--uplink)",
        *addresses,
        reach,
        *(shelf_lines(shelf) if shelf else ()),
        f"dashboard {url}",
        *([f"metrics {url}/metrics"] if options.metrics else ()),
    ]
    facts: dict[str, Any] = dict(
        node=node,
        pools=[pool.hex() for pool in running.shop.pools],
        addresses=addresses,
        sandbox=about["sandbox"],
        device=about["device"],
        **{key: about[key] for key in ("gpu_problem", "gpu_fix", "kernel_fallback") if key in about},
        slots=[asdict(slot) for slot in running.slot_status()],
        metrics=url if options.metrics else "",
        dashboard=url,
        reach=reach,
        models=shelf_facts(shelf) if shelf else [],
        rate_micro_per_s=rate,
    )
    NodeProcess(options.profile.home / options.profile.name).enter("ready", facts)
    say_ready(options.as_json, "\n  ".join(lines), **facts)


def _say(as_json: bool, line: str) -> None:
    log.info("told", line=line)
    if not as_json:
        click.echo(line)


def _settings(options: NodeConfig, peers: tuple[str, ...]) -> NodeSettings:
    from ...scheduler.node import NodeSettings

    return filled_from(
        NodeSettings,
        options,
        bootstrap=peers,
        rate_micro_per_s=options.rate,
        provider=not options.judge_only,
        judges_least=options.min_jurors,
        checkpoints_bytes=options.owner.disk_share or 0,
        uplink_bytes_per_s=uplink_bytes_per_s(options.uplink, options.listen[0], peers),
    )


def arithmetic_of(options: NodeConfig) -> Arithmetic:
    from ...executor.device.determinism import Arithmetic

    return Arithmetic(options.instructions, options.threads or 1)


@asynccontextmanager
async def _open_compute(options: NodeConfig) -> AsyncIterator[tuple[Compute, ModelShelf | None]]:
    """Sandboxed processes that train, and the models of this identity and of all nodes of this home; or the stand-in of
    simulations."""
    from ...client.local.shelf import shelf_folders
    from ..models.shelf import memory_budget, open_models

    if options.simulated is not None:
        from ...executor.inprocess.simulated import SimulatedCompute

        log.warning("SIMULATED: this node does no real training")
        yield SimulatedCompute(unit_s=options.simulated), None
        return
    from ...executor.compute import NodeCompute
    from ...executor.local_slots import SlotPlan, open_local_slots
    from ...executor.worker.capacity import default_memory_bytes
    from .hardware import qualify_gpus
    from .ray_slots import open_configured_slots

    def made(models: ModelShelf | None) -> Compute:
        if options.decoys:
            from .decoys import DecoyCompute

            return DecoyCompute(slots, models, folder)
        return NodeCompute(slots, models)

    folder, owner = options.profile.identity()[1], options.owner
    wanted_bytes = options.memory * MICRO if options.memory else default_memory_bytes()
    memory_bytes = owner.memory_share(wanted_bytes, options.slots or 1)
    plan = filled_from(
        SlotPlan,
        options,
        cpu_slots=options.slots,
        memory_bytes=memory_bytes,
        scratch=folder / "scratch",
        scratch_bytes=owner.disk_share,
    )
    say = partial(_say, options.as_json)
    opening = open_local_slots(plan) if options.ray is None else open_configured_slots(options, plan, say)
    async with opening as (slots, runners):
        await qualify_gpus(runners, arithmetic_of(options), folder, say)
        runner = next(runner for runner in runners if not runner.slot.failure)
        if options.no_models:
            yield made(None), None
            return
        folders = shelf_folders(options.profile.home, options.profile.name)
        budget = owner.memory_share(memory_budget(options.models_memory))
        async with open_models(runner, folders, budget, options.sandbox) as shelf:
            yield made(shelf), shelf

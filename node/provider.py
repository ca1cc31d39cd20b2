"""Assembles a provider from its settings: ports, slots, models, the owner's rules, discovery and the dashboard."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import structlog

from ..bootstrap.discovery import DiscoveryModes, open_discovery
from ..client.compose import Endpoints, as_measured_transport
from ..client.network.following import AddressFollower
from ..client.profile import program_id
from ..client.seeds import seeds
from ..common.extensions import parts, required_part
from ..common.options import filled_from
from ..executor.compute import NodeCompute
from ..executor.device.determinism import CpuSettings, choose_instructions
from ..executor.device.sensors import Sensors
from ..executor.inprocess.simulated import SimulatedCompute
from ..executor.local_slots import SlotPlan, open_local_slots
from ..executor.sandbox.capacity import default_memory_bytes
from ..executor.sandbox.kept_checkpoints import SCRATCH_FOLDER
from ..executor.sandbox.runner import ProcessRunner
from ..executor.sandbox.sandbox_layers import LAYER_RISKS
from ..executor.slot_set import SlotSet
from ..ledger.client.policy import SendPolicy
from ..ledger.migrations.first_release_journal import FIRST_RELEASE_KEY
from ..p2p.upnp import PortForwarding
from ..protocol.errors import LocalError
from ..protocol.limits.shared import MICRO
from ..protocol.ports.compute import Compute, Models
from ..protocol.ports.price_rule import PriceRule
from ..scheduler.node import Node, NodeSettings, Ports, open_node
from ..scheduler.wire.supervision import plain_nursery
from ..scheduler.worker.extension import KindHost
from .config import ProviderConfig
from .decoys import DecoyCompute, is_marked
from .desktop import Desktop, Devices
from .expected_gpu import DeviceRecord, GpuMissing, gpu_required, has_gpu
from .extension import KindHosting, ModelServing, RemoteSlots, ServedModels
from .first_speed import measure_new_node
from .hub import allowed_hubs
from .lan import wants_lan
from .legacy.first_release import affordable_stake
from .monitor import open_monitor
from .network.staking import plan_stake
from .owner.enforcer import RuleEnforcer
from .owner.eviction import serve_evictions
from .owner.rules import Rule, rules_for
from .ports import open_ports
from .price_rule import open_price_rule
from .qualification import measure_cpu, qualify_gpus
from .reachability import forward_port, report_reachability
from .status.node import NodeObserver
from .uplink import uplink_bytes_per_s

log = structlog.get_logger()
AdjustSettings = Callable[[NodeSettings, Compute], Awaitable[NodeSettings]]
"""Changes the settings once the hardware is known, before the node stakes and bids."""


@dataclass(frozen=True, slots=True)
class Provider:
    """A running provider. `url` is that of its dashboard and metrics."""

    node: Node
    ports: Ports
    served: ServedModels | None
    observer: NodeObserver
    url: str
    forwarding: PortForwarding  # The state of the port forwarding at startup.
    sleep_warning: str = ""  # Set if the system does not let the node block sleep.
    first_measurement: Callable[[], Awaitable[None]] | None = None  # To be awaited before the node reports as ready.


@asynccontextmanager
async def open_provider(
    config: ProviderConfig,
    notify: Callable[[str], None] = lambda line: None,
    adjust: AdjustSettings | None = None,
    policy: SendPolicy | None = None,
    *,
    fixed_stake: bool = False,
    replaces_stake: bool = False,
) -> AsyncIterator[Provider]:
    """Run a provider while the context is open.

    Nothing is printed; messages for the owner go to `notify`. On a network with a faucet, the node adds to its stake
    when it needs more, unless `fixed_stake` is set. Elsewhere, it replaces lost stake only with `replaces_stake`.

    Await `provider.node.leave` before the context ends, so that others stop counting it as a juror. Raises
    GpuMissing if the node's GPU cannot be used yet.
    """
    check_simulated(config)
    servings = parts(ModelServing)  # This imports much, which must not hold up a node that already bids.
    hostings = [] if config.judge_only or config.simulated is not None else parts(KindHosting)
    key_pair, folder = config.profile.identity()
    peers = seeds(config.profile.home, config.bootstrap, folder)
    host, port = config.listen
    rpc = config.profile.rpc
    program = program_id(config.profile.program)
    discovery_modes = DiscoveryModes(lan=lambda: wants_lan(host, config.mdns))
    hubs = allowed_hubs(config.hub, gated=config.gated_models)
    endpoints = Endpoints(
        rpc,
        program,
        peers,
        host,
        port,
        deny_list=config.deny_list,
        lan=wants_lan(host, config.mdns),
        policy=policy or SendPolicy(),
        hubs=hubs,
        store_bytes=config.owner.disk_share,
    )
    follower = AddressFollower.of(config.profile.home, rpc, program)
    settings = replace(_settings(config, peers), stake_grows=not fixed_stake)
    rules = list["Rule"]()

    def is_audit(order: bytes) -> bool:
        return config.decoys and is_marked(folder, order)

    async def final_settings(ports: Ports, compute: Compute, price_rule: PriceRule | None) -> NodeSettings:
        # An unreadable sensor must fail before anything is staked.
        rules.extend(rules_for(config.owner, folder, compute.slots, Sensors(), devices.used_servers))
        node_settings = replace(await adjust(settings, compute) if adjust else settings, price_rule=price_rule)
        if config.simulated is None and config.ray is None:
            DeviceRecord(folder).save(compute.slots)
        if not (config.faucet or replaces_stake):
            plan = await plan_stake(ports.ledger, node_settings.stake)
            if plan.replaces_loss:
                log.warning(plan.shortage_text(config.profile.name))
                return replace(node_settings, stake=plan.staked)
        if ports.journal.get(FIRST_RELEASE_KEY):
            return replace(node_settings, stake=await affordable_stake(ports.ledger, node_settings.stake))
        return node_settings

    async with (
        open_price_rule(config.price_rule, notify) as price_rule,
        open_ports(key_pair, folder, endpoints, faucet=config.faucet) as ports,
        forward_port(
            as_measured_transport(ports.transport), config.listen, config.upnp, notify, config.public_address
        ) as forwarding,
        _open_compute(config, notify) as (compute, devices),
        _open_kind_hosts(hostings, config, folder, ports) as kind_hosts,
        open_node(
            ports, compute, await final_settings(ports, compute, price_rule), devices.models, is_audit, kind_hosts
        ) as node,
        RuleEnforcer(node, compute if isinstance(compute, NodeCompute) else None, rules, notify).running() as enforcer,
        open_discovery(
            as_measured_transport(ports.transport), node.presence, discovery_modes, compute.pools[0]
        ) as discovery,
        open_monitor(
            node, discovery, folder, endpoints, config.metrics, notify, price_rule.health if price_rule else None
        ) as (observer, url),
        plain_nursery() as nursery,
    ):
        devices.share_with(node)
        if price_rule is not None:
            price_rule.has_queue = node.party.policy.queues_jobs
        node.party.wire.time.disputed.set()  # A provider without peers would not notice its wrong clock otherwise.
        nursery.start_soon(
            report_reachability, as_measured_transport(ports.transport), notify, node.presence.announce_capability, port
        )
        for serving in servings:
            serving.start(config, node, devices.served, hubs)
        nursery.start_soon(serve_evictions, node, folder)
        if follower is not None:
            nursery.start_soon(follower.run, node.presence)
        cpu = next((slot for slot in compute.slots if slot.kind == "cpu"), None)
        if config.simulated is None and config.ray is None and not config.judge_only and cpu is not None:
            nursery.start_soon(measure_cpu, node.leaser, cpu, cpu_settings_of(config), lambda: bool(node.offers.paused))
        sleep_warning = await Desktop(node, enforcer, devices).start(nursery, allow_sleep=config.owner.allow_sleep)
        first_measurement = None
        if node.party.policy.is_group and config.simulated is None and not config.judge_only:
            first_measurement = partial(measure_new_node, node, cpu_settings_of(config))
        yield Provider(node, ports, devices.served, observer, url, forwarding, sleep_warning, first_measurement)
        nursery.cancel_scope.cancel()


def check_simulated(config: ProviderConfig) -> None:
    """Raise LocalError if --simulated is used outside the local chain, where it would lose real stake."""
    if config.simulated is not None and config.profile.program is not None:
        fix = "remove --simulated: jurors would not approve the results"
        raise LocalError("simulated work is allowed only on the local chain", field="simulated", fix=fix)


def _settings(config: ProviderConfig, peers: tuple[str, ...]) -> NodeSettings:
    return filled_from(
        NodeSettings,
        config,
        bootstrap=peers,
        rate_micro_per_s=config.rate,
        cost_micro_per_s=config.cost,
        price_rule=None,
        provider=not config.judge_only,
        allowed_buyers=config.allow_buyer,
        judges_least=config.min_jurors,
        checkpoints_bytes=config.owner.disk_share or 0,
        uplink_bytes_per_s=uplink_bytes_per_s(config.uplink, config.listen[0], peers),
    )


def cpu_settings_of(config: ProviderConfig) -> CpuSettings:
    return CpuSettings(choose_instructions(config.instructions), config.threads or 1)


@asynccontextmanager
async def _open_kind_hosts(
    hostings: list[KindHosting], config: ProviderConfig, folder: Path, ports: Ports
) -> AsyncIterator[list[KindHost]]:
    async with AsyncExitStack() as stack:
        yield [await stack.enter_async_context(hosting.open(config, folder, ports)) for hosting in hostings]


@asynccontextmanager
async def _open_compute(
    config: ProviderConfig, notify: Callable[[str], None]
) -> AsyncIterator[tuple[Compute, Devices]]:
    """Open the sandboxed compute slots and the language models, or a simulated adapter with --simulated."""
    if config.simulated is not None:
        log.warning("SIMULATED: this node does no real training")
        yield SimulatedCompute(unit_s=config.simulated), Devices(SlotSet())
        return

    def make_compute(models: Models | None) -> Compute:
        if config.decoys:
            return DecoyCompute(slots, models, folder)
        return NodeCompute(slots, models)

    folder = config.profile.identity()[1]
    owner = config.owner
    wanted_bytes = config.memory * MICRO if config.memory else default_memory_bytes()
    memory_bytes = owner.memory_share(wanted_bytes, config.slots or 1)
    plan = filled_from(
        SlotPlan,
        config,
        cpu_slots=config.slots,
        memory_bytes=memory_bytes,
        scratch=folder / SCRATCH_FOLDER,
        scratch_bytes=owner.disk_share,
    )
    for layer in dict.fromkeys(config.disable_gpu_sandbox):
        log.warning(
            "GPU jobs run in a weakened sandbox (--disable-gpu-sandbox)", without=layer, risk=LAYER_RISKS[layer]
        )
    expects_gpu = config.ray is None and config.device != "cpu" and DeviceRecord(folder).kind == "cuda"
    if expects_gpu and plan.cpu_slots is None:
        plan = replace(plan, device="cuda")
    slots_context: AbstractAsyncContextManager[tuple[SlotSet, list[ProcessRunner]]]
    if config.ray is None:
        slots_context = open_local_slots(plan)
    else:
        slots_context = required_part(RemoteSlots).open(config, plan, notify)
    async with AsyncExitStack() as stack:
        with gpu_required() if expects_gpu else nullcontext():
            slots, runners = await stack.enter_async_context(slots_context)
            await qualify_gpus(runners, cpu_settings_of(config), folder, notify)
        if expects_gpu and not has_gpu(slots.slots):
            raise GpuMissing(slots.description.get("gpu_problem") or slots.slots[0].failure or "none is visible")
        runner = next(runner for runner in runners if not runner.slot.failure)
        served = None
        if not config.no_models and parts(ModelServing):
            local_plan = plan if config.ray is None else replace(plan, device="cpu")
            served = await stack.enter_async_context(required_part(ModelServing).open(config, runner, local_plan))
        devices = Devices(slots, runners, served)
        yield make_compute(devices.models), devices

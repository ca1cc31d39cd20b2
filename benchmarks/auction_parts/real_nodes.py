"""Runs a scenario on real nodes and buyers, with the simulator's gossip, latencies and chain."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from statistics import median

import structlog
import trio

from cyxnode.protocol.contract.accounts import Contract
from cyxnode.protocol.errors import CyxError
from cyxnode.protocol.limits.presence import CELL_NODES_MAX
from cyxnode.protocol.order import encode_order
from cyxnode.protocol.ports.compute import Order
from cyxnode.protocol.units import JobId, NodeId
from cyxnode.scheduler.node import Node
from cyxnode.scheduler.worker.training.session import SessionHandle
from cyxnode.simulation.run import register_in_advance
from cyxnode.simulation.world.virtual_time import run_in_virtual_time
from cyxnode.simulation.world.world import REAL_BALANCE, STAKE, Peer, World, open_world

from .liars import add_liars
from .matcher import Overheads
from .scenario import Scenario, SoldJob

JOINING_S = 10.0  # The time in which the peers find each other.
POLL_S = 0.05
EARLIER_JOB = JobId(bytes(32))


@dataclass
class Observations:
    """What happened to a scenario's jobs. Orders identify them."""

    submitted_at_s: dict[bytes, float] = field(default_factory=dict)
    sold: dict[bytes, SoldJob] = field(default_factory=dict)
    ended: set[bytes] = field(default_factory=set)
    starts_s: list[float] = field(default_factory=list)
    holds_s: list[float] = field(default_factory=list)
    received_bytes: Counter[NodeId] = field(default_factory=Counter)  # On the market topic.

    @property
    def overheads(self) -> Overheads:
        return Overheads(median(self.starts_s), median(self.holds_s))

    def count_traffic(self, kind: str, sender: NodeId, receiver: NodeId, topic: str, frame: bytes) -> None:
        if "/trade/" in topic:
            self.received_bytes[receiver] += len(frame)


def _watch(world: World, node: Node, observations: Observations) -> None:
    """Record each contract that starts on `node`."""
    engage = node.awards.engage

    async def measure_hold(job: JobId, work_s: float) -> None:
        started_at_s = trio.current_time()
        while job in node.leaser.active_leases:  # noqa: ASYNC110
            await trio.sleep(POLL_S)
        observations.holds_s.append(trio.current_time() - started_at_s - work_s)

    async def record_start(contract: Contract, order: Order, session: SessionHandle | None) -> None:
        lease = node.leaser.active_leases[contract.job]
        assert lease.announce is not None
        wait_s = trio.current_time() - observations.submitted_at_s[order.encoded]
        start_s = (node.party.wire.clock.unix_ms() - lease.granted_at_ms) / 1_000
        observations.sold[order.encoded] = SoldJob(contract.terms.work_price, wait_s, wait_s - start_s)
        observations.starts_s.append(start_s)
        world.nursery.start_soon(measure_hold, contract.job, lease.announce.work_mflop / node.settings.mflop_per_s)
        await engage(contract, order, session)

    node.awards.engage = record_start


async def _occupy(node: Node, seconds: float) -> None:
    assert node.leaser.take(EARLIER_JOB, "train", node.compute.pools[0])
    await trio.sleep(seconds)
    node.leaser.leave(EARLIER_JOB)


async def _submit(scenario: Scenario, number: int, buyer: Peer, observations: Observations) -> None:
    assert buyer.service is not None
    request = scenario.request(number)
    order = encode_order(request.order)
    observations.submitted_at_s[order] = trio.current_time()
    with suppress(CyxError):
        await buyer.service.submit(request)
    observations.ended.add(order)


async def _play(scenario: Scenario, busy_s: Sequence[float], until_ended: bool) -> Observations:
    observations = Observations()
    async with open_world(scenario.plan) as world:
        for index, hardware in enumerate(scenario.machines):
            world.peers.append(world.new_peer(f"peer{index}", hardware, micro_cyx=STAKE))
        buyers = [world.new_peer(f"buyer{index}", micro_cyx=REAL_BALANCE) for index in range(scenario.buyers)]
        if scenario.has_liars:
            add_liars(world, scenario)
        if scenario.nodes > CELL_NODES_MAX:
            await register_in_advance(world)
        async with trio.open_nursery() as nursery:
            for peer in world.peers:
                nursery.start_soon(world.start, peer)
            for buyer in buyers:
                nursery.start_soon(world.open_requester, buyer, lambda event: None)
        await trio.sleep(JOINING_S)
        world.network.traffic = observations.count_traffic
        for peer, seconds in zip(world.peers, busy_s, strict=True):
            assert peer.node is not None
            _watch(world, peer.node, observations)
            if seconds > 0:
                world.nursery.start_soon(_occupy, peer.node, seconds)
        began_at_s = trio.current_time()
        for number, arrival_s in enumerate(scenario.arrivals_s()):
            await trio.sleep_until(began_at_s + arrival_s)
            world.nursery.start_soon(_submit, scenario, number, buyers[number % len(buyers)], observations)
        while len(observations.ended.union(() if until_ended else observations.sold)) < scenario.jobs:  # noqa: ASYNC110
            await trio.sleep(POLL_S)
    return observations


def run_auctions(scenario: Scenario, busy_s: Sequence[float], *, until_ended: bool = False) -> Observations:
    """Run until every job has started or failed. At first, each node is busy for its time in `busy_s`."""
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(50))
    return run_in_virtual_time(scenario.seed, partial(_play, scenario, busy_s, until_ended))

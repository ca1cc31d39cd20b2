"""What one job's gossip costs each node as its pool grows: one that is sold, and one that nobody wants.

The selling side of real nodes in virtual time, with the real program (`simulation/world`), each connected to some
LINKS others. What travels on the trade topic in the first WATCHED_S of an order is counted, by kind of message. The
in-memory network sends hardly a copy that would come second: a real node receives each gossip message some four times
more (GossipSub's mesh).

    .venv/bin/python benchmarks/market_load.py [--json] [--peers 20 --peers 1000] [--seed 1]
"""

from __future__ import annotations

import argparse
import gc
import json
import os
import platform
import sys
import time
from collections import Counter
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Any

import structlog
import trio
import trio._core._run as trio_run
import trio.testing

from cyxnode.p2p.memory.transport import MemoryTransport
from cyxnode.protocol.contract.instructions import CheckIn
from cyxnode.protocol.contract.statements import FLOAT32
from cyxnode.protocol.envelope.envelope import kind_of, open_any
from cyxnode.protocol.envelope.gossip import unpack
from cyxnode.protocol.units import MicroCyx, NodeId
from cyxnode.scheduler.buyer.request import News, Stage
from cyxnode.scheduler.contract.funding import fill_purse
from cyxnode.scheduler.contract.market import MarketTopics
from cyxnode.scheduler.data.service import DataService
from cyxnode.scheduler.wire.party import Party
from cyxnode.scheduler.wire.wire import Wire
from cyxnode.scheduler.worker.awards import AwardHandler
from cyxnode.scheduler.worker.bidding import Bidder
from cyxnode.scheduler.worker.quoting import Offer
from cyxnode.scheduler.worker.throughput import Throughput
from cyxnode.simulation.plan import Plan, machine
from cyxnode.simulation.world.buyers import simulated_request
from cyxnode.simulation.world.world import BALANCE, STAKE, Peer, World, open_world

SIZES = (20, 200, 1_000)
LINKS = 12
MEMORY_MB = 16_000
WATCHED_S = 10.0  # by then a job is sold, or all have been asked more often than once
SOLD_KB_MAX = 20.0
UNSOLD_KB_MAX = 60.0


@dataclass(slots=True)
class Heard:
    """Deliveries on the trade topic, by kind of message."""

    genesis: bytes
    messages: Counter[str] = field(default_factory=Counter)
    volume: Counter[str] = field(default_factory=Counter)
    _kinds: dict[bytes, str] = field(default_factory=dict)

    def note(self, _kind: str, _sender: NodeId, _receiver: NodeId, topic: str, data: bytes) -> None:
        """One thing on its way."""
        if "/trade/" in topic:
            kind = self._kinds.get(data) or self._kinds.setdefault(data, self._kind_of(data))
            self.messages[kind] += 1
            self.volume[kind] += len(data)

    def _kind_of(self, data: bytes) -> str:
        return kind_of(open_any(unpack(data)[0], self.genesis, max_bytes=len(data)).message)

    def by_node(self, peers: int) -> dict[str, Any]:
        """What each node received on average."""
        return {
            "kb": round(sum(self.volume.values()) / peers / 1_000, 1),
            "messages": {kind: round(count / peers, 1) for kind, count in sorted(self.messages.items())},
        }


async def sell(world: World, peer: Peer, task_status: trio.TaskStatus[None]) -> None:
    """What a node does on the market, and nothing else: it bids, tries, starts, and then only holds its contract."""
    ports = world.ports(peer)
    settings = peer.settings
    assert isinstance(ports.transport, MemoryTransport)
    near = Random(f"{world.plan.seed}/{peer.name}/links").sample(world.peers, min(len(world.peers), LINKS // 2))
    world.peers.append(peer)
    async with ports.transport.run(), trio.open_nursery() as nursery:
        await fill_purse(ports.ledger, "stake", "the stake is short by", stake=settings.stake)
        await ports.ledger.submit(CheckIn(FLOAT32, MEMORY_MB))
        wire = Wire(ports.transport, ports.key, world.cluster.genesis_hash, ports.clock, ports.opener)
        party = Party(wire, ports.ledger, ports.journal, ports.randomness, nursery)
        offer = Offer(frozenset(["train"]), MEMORY_MB, 10_000, "", settings.mflop_per_s, settings.rate_micro_per_s)
        pace = Throughput(ports.journal, ports.clock, settings.mflop_per_s)
        config = await ports.ledger.config()
        bidder = Bidder(party, peer.compute, lambda *_: offer, pace, settings.judges_least, config)
        nursery.start_soon(AwardHandler(bidder, MarketTopics(party), DataService(wire, ports.store), hold).run, FLOAT32)
        for other in near:
            await ports.transport.connect(str(world.network.address_of(other.node_id)))
        task_status.started()
        await trio.sleep_forever()


async def hold(*_engagement: object) -> None:
    await trio.sleep_forever()


async def play(plan: Plan) -> dict[str, Any]:
    """Both jobs among `plan.peers` nodes."""
    async with open_world(plan) as world:
        for number in range(plan.peers):
            peer = world.new_peer(f"peer{number}", machine(plan, number), micro_cyx=STAKE)
            await world.nursery.start(sell, world, peer)
        buyer = world.new_peer("buyer", micro_cyx=BALANCE)
        news = list[News]()
        await world.open_requester(buyer, news.append)
        assert buyer.service is not None
        for peer in world.peers[:LINKS]:
            await buyer.service.party.wire.transport.connect(str(world.network.address_of(peer.node_id)))
        order = simulated_request(plan, 1)
        found: dict[str, Any] = {"peers": plan.peers}
        for name, budget in (("sold", BALANCE // 4), ("unwanted", 1)):
            heard = Heard(world.cluster.genesis_hash)
            world.network.traffic = heard.note
            with trio.move_on_after(WATCHED_S):
                await buyer.service.submit(order.with_terms(budget=MicroCyx(budget)))
            found[name] = heard.by_node(plan.peers)
        started = [one for one in news if isinstance(one, Stage) and one.name == "started"]
        assert len(started) == 1, "one is sold, the other is not"
        world.nursery.cancel_scope.cancel()
    return found


def measure(seed: int, peers: int) -> dict[str, Any]:
    """One world, in virtual time."""
    trio_run._ALLOW_DETERMINISTIC_SCHEDULING = True  # type: ignore[misc]
    trio_run._r.seed(seed)
    clock = trio.testing.MockClock(autojump_threshold=0)
    clock.current_time = partial(getattr, clock, "_virtual_base")  # type: ignore[method-assign]
    gc.set_threshold(20_000, 20, 50)
    began = time.process_time()
    found = trio.run(play, Plan(seed=seed, peers=peers, requesters=1), clock=clock)
    return {**found, "cpu_seconds": round(time.process_time() - began, 1)}


def main() -> int:
    """0 when no node hears more than it may."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--peers", type=int, action="append", help=f"May be repeated (default: {SIZES}).")
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--seed", type=int, default=1)
    asked = parser.parse_args()
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(50))
    worlds = []
    for peers in asked.peers or SIZES:
        worlds.append(measure(asked.seed, peers))
        print(json.dumps(worlds[-1]), file=sys.stderr, flush=True)
    passed = all(one["sold"]["kb"] <= SOLD_KB_MAX and one["unwanted"]["kb"] <= UNSOLD_KB_MAX for one in worlds)
    if asked.json:
        machine_facts = {"cores": os.cpu_count(), "python": platform.python_version()}
        print(json.dumps({"machine": machine_facts, "worlds": worlds, "passed": passed}, indent=1))
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())

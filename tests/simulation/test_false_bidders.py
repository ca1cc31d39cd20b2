"""Among whole nodes, no dishonest bidder keeps the cheapest provider from winning."""

from dataclasses import replace
from functools import partial

import pytest
import trio

from cyxnode.protocol.contract.statements import job_id
from cyxnode.protocol.evidence.ranking import asked
from cyxnode.protocol.limits.shared import MICRO
from cyxnode.scheduler.buyer.auction.sale import NUMBER_KEY
from cyxnode.simulation.cheaters.bidders import FALSE_BIDDERS, bid_last
from cyxnode.simulation.cheaters.ports import CheatingTransport, Obstruction
from cyxnode.simulation.invariants import Auditor
from cyxnode.simulation.plan import Machine, Plan
from cyxnode.simulation.world.buyers import simulated_request
from cyxnode.simulation.world.virtual_time import run_in_virtual_time
from cyxnode.simulation.world.world import REAL_BALANCE, STAKE, open_world

pytestmark = pytest.mark.slow
NODES = 30
JOBS = 3


async def winners_against(strategy):
    """Return the index of each job's winner. Provider 0 is the cheapest honest one, and no announce asks it."""
    plan = Plan(seed=0, peers=NODES, requesters=1, steps=100, decoys=0)
    async with open_world(plan) as world:
        machines = [Machine(20_000 + 2_000 * index, 5_000, 32_000) for index in range(NODES)]
        world.peers += [world.new_peer(f"peer{index}", one, micro_cyx=STAKE) for index, one in enumerate(machines)]
        buyer = world.new_peer("buyer", micro_cyx=REAL_BALANCE)
        if strategy == "late":
            bid_late(world, world.peers[-1])
        else:
            false_bidder = FALSE_BIDDERS[strategy]
            world.nursery.start_soon(false_bidder.run, world, false_bidder.new_peer(world, "liar"))
        auditor = Auditor(world, await world.ledger(buyer.key).config())
        async with trio.open_nursery() as nursery:
            for peer in world.peers:
                nursery.start_soon(world.start, peer)
            nursery.start_soon(world.open_requester, buyer, lambda event: None)
        await trio.sleep(10)
        nodes = [peer.node_id for peer in world.peers]
        numbers = [number for number in range(1, 60) if not asked(job_id(buyer.node_id, number), nodes[0], 0, NODES)]
        for number in numbers[:JOBS]:
            buyer.journal.put(NUMBER_KEY, (number - 1).to_bytes(8, "big"))
            await buyer.service.submit(simulated_request(plan, number).with_terms(budget=20 * MICRO))
        return [nodes.index(auditor.contracts[job_id(buyer.node_id, number)].worker) for number in numbers[:JOBS]]


def bid_late(world, peer):
    """Let a provider that could work for half the lowest price ask one unit less than the best bid."""
    peer.settings = replace(peer.settings, rate_micro_per_s=10_000)
    on_gossip = bid_last(world, peer)
    peer.wrap_ports = lambda ports: replace(
        ports, transport=CheatingTransport(ports.transport, Obstruction(), frozenset(), on_gossip)
    )


@pytest.mark.parametrize("strategy", sorted(FALSE_BIDDERS.keys() - {"fake-auctioneer"}))
def test_the_cheapest_provider_wins_each_job_against_a_false_bidder(strategy):
    assert run_in_virtual_time(0, partial(winners_against, strategy)) == [0] * JOBS


def test_fake_auctions_keep_the_cheapest_provider_from_one_job_at_most():
    assert run_in_virtual_time(0, partial(winners_against, "fake-auctioneer")).count(0) >= JOBS - 1


def test_a_provider_that_bids_last_and_one_unit_lower_wins_nothing():
    assert run_in_virtual_time(0, partial(winners_against, "late")) == [0] * JOBS

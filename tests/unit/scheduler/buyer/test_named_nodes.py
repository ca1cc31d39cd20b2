"""A job that names its nodes is awarded to no other, on simulated networks in virtual time."""

from dataclasses import replace

import pytest
import trio
from msgspec import structs

from cyxnode.client.requester.result import read_result
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.units import base58
from cyxnode.scheduler.buyer.auction.sellers import Sellers
from cyxnode.scheduler.buyer.jury import JuryChoice
from cyxnode.scheduler.buyer.log.phases import JobPhase
from cyxnode.scheduler.buyer.named_nodes import absence_error
from cyxnode.scheduler.buyer.terms import JobTerms
from support.market.laptop_world import MACHINE, open_laptop
from support.market.node_world import add_nodes, sample_request

EXPENSIVE = replace(MACHINE, rate=2 * MACHINE.rate)
UNKNOWN = bytes(range(32))


def job_for(*nodes, steps=100, **terms):
    return sample_request(steps).with_terms(sellers=Sellers(only=frozenset(nodes)), **terms)


async def add_expensive_nodes(laptop, count):
    return [node.party.me for node in await add_nodes(laptop.world, count, EXPENSIVE)]


def winners(laptop):
    return {detail[:8] for detail in laptop.stage_details("awarded")}


@pytest.mark.slow
async def test_only_named_nodes_win_after_the_buyer_restarts_and_the_worker_dies(autojump_clock):
    async with open_laptop(1, private=True) as laptop:
        named_nodes = await add_expensive_nodes(laptop, 2)
        laptop.submit(job_for(*named_nodes, steps=1_200, replace_after_s=30))
        await laptop.reaches("checkpoint")
        await laptop.kill()
        laptop.world.kill(laptop.worker())
        laptop.resume()
        assert (await laptop.result()).phase is JobPhase.SETTLED
        assert winners(laptop) == {base58(node)[:8] for node in named_nodes}


@pytest.mark.slow
async def test_the_only_juror_does_not_inherit_the_job_of_a_named_node_that_died(autojump_clock):
    async with open_laptop(1, min_jurors=0) as laptop:
        (named_node,) = await add_expensive_nodes(laptop, 1)
        laptop.submit(job_for(named_node, steps=400))
        await laptop.reaches("started")
        await laptop.kill()
        laptop.world.kill(laptop.worker())
        await trio.sleep(1_800)  # Its registration as a juror expires.
        laptop.resume()
        result = await laptop.result()
        assert winners(laptop) == {base58(named_node)[:8]}
        assert result.phase is JobPhase.UNSOLD
        assert "no node that may take the job answered" in result.reason


def test_the_choice_of_a_jury_never_admits_further_workers():
    sellers = Sellers(only=frozenset({b"named"}))
    for workers in ({b"other"}, {b"other", b"named"}):
        assert JuryChoice(0, 0, 0, frozenset(workers)).restrict(sellers) == sellers


@pytest.mark.parametrize("budget", [0, 5_000_000])
async def test_an_unknown_node_is_refused_before_anything_is_announced(autojump_clock, budget):
    async with open_laptop(1, min_jurors=0) as laptop:
        laptop.submit(job_for(UNKNOWN, budget=budget))
        error = await laptop.result()
        assert (error.field, error.message) == ("node", f"{base58(UNKNOWN)} is unreachable, or unknown on this network")
        assert laptop.stages == []


async def test_an_absent_node_beside_a_live_one_is_reported(autojump_clock):
    async with open_laptop(1, min_jurors=0) as laptop:
        node = laptop.world.peers[0].node_id
        laptop.submit(job_for(UNKNOWN, node))
        assert (await laptop.result()).phase is JobPhase.SETTLED
        assert f"{base58(UNKNOWN)} is unreachable" in laptop.stage_details("trouble")[0]
        juror = structs.replace(laptop.service.presence.alive()[node], judge_only=True)
        assert "only verifies jobs" in str(absence_error(frozenset({node}), {node: juror}))


async def test_only_the_declines_of_named_nodes_count(autojump_clock):
    async with open_laptop(1, min_jurors=0) as laptop:
        await add_nodes(laptop.world, 1, replace(MACHINE, memory_mb=2_000))
        (named_node,) = await add_expensive_nodes(laptop, 1)
        laptop.submit(job_for(named_node, budget=800_000).with_size(memory_mb=3_000))
        assert (await laptop.result()).phase is JobPhase.UNSOLD
        assert laptop.job_log.unsold_reasons == laptop.job_log.cause_facts.cause_codes == ("PRICE",)
        assert read_result(laptop.job_log, {}).fix == laptop.stages[-1].facts.fix == "raise --budget or --max-cost"
        assert laptop.stages[-1].at_ms - laptop.stages[0].at_ms < 10_000, "another node's bid must not prolong the wait"


def test_a_gateway_can_narrow_the_choice_but_a_request_cannot_widen_it():
    permitted = frozenset({UNKNOWN, bytes(32)})
    terms = job_for(UNKNOWN).terms
    assert JobTerms().restricted_to(permitted).sellers.only == permitted
    assert terms.restricted_to(permitted) == terms.restricted_to(frozenset()) == terms
    with pytest.raises(LocalError, match="not among the permitted nodes"):
        terms.restricted_to(frozenset({bytes(32)}))


async def test_without_a_jury_no_juror_is_selected_even_after_a_restart_and_a_failover(autojump_clock):
    async with open_laptop(3, min_jurors=0) as laptop:
        laptop.submit(job_for(steps=1_200, no_jury=True, replace_after_s=30))
        await laptop.reaches("checkpoint")
        await laptop.kill()
        laptop.world.kill(laptop.worker())
        laptop.resume()
        result = await laptop.result()
        assert (result.phase, len(winners(laptop))) == (JobPhase.SETTLED, 2)
        assert laptop.stage_details("seated") == result.receipt["verified_by"] == []
        assert "ordered without a jury" in laptop.stage_details("not verified")[-1]


async def test_a_network_with_a_minimum_jury_refuses_a_job_without_one(autojump_clock):
    async with open_laptop() as laptop:
        laptop.submit(job_for(no_jury=True))
        assert (await laptop.result()).field == "no_jury"
        assert laptop.stages == []

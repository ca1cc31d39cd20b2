"""Tests routing to the cheapest node, the fastest, or a named one."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio
from trio.testing import MockClock

from cyxnode.extensions.serving.router.latency import Latency, LatencyHistory, measure_latency
from cyxnode.extensions.serving.router.limits import LATENCY_ENTRIES_MAX, LATENCY_TTL_S
from cyxnode.gateway.limits import MODEL_SEARCH_INTERVAL_S
from cyxnode.gateway.refusals import Refused
from cyxnode.gateway.routing.market import PINNED_MODEL
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.language_model import model_id
from cyxnode.protocol.limits.shared import MICRO
from cyxnode.protocol.ports.compute import Models
from cyxnode.protocol.units import NodeId, base58
from support.gateway.gateway_lines import LONG, open_router, say
from support.market.conversation_world import CHEAPER as OTHER
from support.market.conversation_world import MODEL, serving
from support.serving.simulated_models import SimulatedModels

pytestmark = pytest.mark.slow


def models_of(name: str) -> Models:
    """Node 3 is the fastest; node 1 says that it is."""
    models = serving(seconds_per_token={"node1": 0.2, "node3": 0.02}.get(name, 0.05))
    if name == "node1":
        models._speed_micro = 1_000 * MICRO
    return models


async def test_the_cheapest_answers_again_when_its_contract_is_renewed(autojump_clock: MockClock) -> None:
    def priced(name: str) -> Models:
        return SimulatedModels([(MODEL, 100_000 if name == "node2" else 400_000)], seconds_per_token=0.05)

    async with open_router(serve=priced) as (here, world):
        cheapest = world.peers["node2"].node_id
        served = await here.market.find("sim")
        assert (await say(here, "a")).worker == cheapest
        await trio.sleep(10)
        here.router.connector.pool_of(served).drop_worker(cheapest)  # as when its units are used up
        await trio.sleep(10)
        assert (await say(here, "b")).worker != cheapest, "the one that stood by"
        await trio.sleep(10)
        assert (await say(here, "c")).worker == cheapest


async def test_a_preference_holds_beside_the_contracts_of_another(autojump_clock: MockClock) -> None:
    def priced(name: str) -> Models:
        price = {"node2": 100_000, "node3": 900_000}.get(name, 400_000)
        return SimulatedModels([(MODEL, price)], seconds_per_token=0.02 if name == "node3" else 0.05)

    for suffixes in ("cheapest", "fastest"), ("fastest", "cheapest"):
        async with open_router(serve=priced) as (here, world):
            best = {"cheapest": world.peers["node2"].node_id, "fastest": world.peers["node3"].node_id}
            for suffix in 2 * suffixes:
                assert (await say(here, "a", to=f"sim:{suffix}")).worker == best[suffix]
                await trio.sleep(5)


async def test_a_request_for_a_named_node_goes_only_to_it(autojump_clock: MockClock) -> None:
    async with open_router() as (here, world):
        for peer in world.peers.values():
            assert (await say(here, "a", to=f"sim:{base58(peer.node_id)}")).worker == peer.node_id
        with pytest.raises(Refused, match="no node serves") as refused:
            await say(here, "a", to=f"sim:{base58(world.buyer.node_id)}")
        assert "sim" in refused.value.fix


async def test_a_named_node_above_the_price_limit_gets_no_other_requests(autojump_clock: MockClock) -> None:
    def priced(name: str) -> Models:
        return SimulatedModels([(MODEL, 2_000_000 if name == "node3" else 100_000)], seconds_per_token=0.05)

    async def one(prompt: str) -> None:
        workers.add((await say(here, prompt)).worker)

    workers = set[NodeId]()
    async with open_router(serve=priced) as (here, world):
        expensive = world.peers["node3"].node_id
        first = await say(here, "a", to=f"sim:{base58(expensive)}")
        async with trio.open_nursery() as nursery:
            for prompt in "abcdef":
                nursery.start_soon(one, prompt)
        assert expensive not in workers
        assert (await say(here, "b", to=f"sim:{base58(expensive)}")).job == first.job


async def test_a_named_nodes_open_contract_is_reused(autojump_clock: MockClock) -> None:
    async with open_router() as (here, _):
        first = await say(here, "a")
        start_time = trio.current_time()
        second = await say(here, "a", to=f"sim:{base58(first.worker)}")
        assert second.job == first.job and trio.current_time() < start_time + 3


async def test_a_single_node_serves_all_routing_policies_with_one_contract(autojump_clock: MockClock) -> None:
    async with open_router() as (here, world):
        for name in ("node1", "node2", "node3", "node4"):
            world.kill(world.peers[name].node_id)
        await trio.sleep(600)  # until they are forgotten
        responses = [await say(here, "a", to=to) for to in ("sim", "sim:fastest", "sim", "sim:cheapest")]
        assert len({one.job for one in responses}) == 1


async def test_a_pinned_model_name_cannot_be_hijacked(autojump_clock: MockClock) -> None:
    def models_of(name: str) -> Models:
        return serving(MODEL, OTHER) if name == "node1" else serving(*({"node2": [OTHER]}.get(name) or [MODEL]))

    async with open_router(serve=models_of) as (here, world):
        with pytest.raises(LocalError, match="the name of 2 models"):
            await here.market.find("sim")
        world.service.party.journal.put(PINNED_MODEL + b"sim", model_id(MODEL))
        for way in "", ":fastest", ":cheapest":
            assert (await here.market.find(f"sim{way}")).model == model_id(MODEL)
        assert (await here.market.find(f"sim:{base58(world.peers['node2'].node_id)}")).model == model_id(OTHER)


async def test_a_model_name_is_pinned_at_its_first_use(autojump_clock: MockClock) -> None:
    async with open_router() as (here, world):
        await say(here, "a")
        assert world.service.party.journal.get(PINNED_MODEL + b"sim") == model_id(MODEL)
        await here.market.find(model_id(MODEL).hex().upper())
        assert len(list(world.service.party.journal.items(PINNED_MODEL))) == 1, "an id can be spelt in millions of ways"


async def test_searches_for_unknown_models_are_rate_limited(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    surveys = list[float]()

    async def survey(_: object) -> None:
        surveys.append(trio.current_time())
        await trio.sleep(0.1)

    async def refused(name: str) -> None:
        with pytest.raises(Refused):
            await here.market.find(name)

    async with open_router() as (here, world):
        monkeypatch.setattr(type(world.service.presence.exchange), "survey", survey)
        for expected in 1, 2:
            async with trio.open_nursery() as nursery:
                for name in "abcdef":
                    nursery.start_soon(refused, name)
            assert len(surveys) == expected
            await trio.sleep(MODEL_SEARCH_INTERVAL_S)


async def test_a_gateway_buys_only_from_its_allowed_nodes(autojump_clock: MockClock) -> None:
    async with open_router() as (here, world):
        only = frozenset(world.peers[name].node_id for name in ("node1", "node4"))
        here.market = replace(here.market, only=only)
        (served,) = await here.market.models()
        assert served.nodes.keys() == only
        workers = set[NodeId]()

        async def one(prompt: str) -> None:
            workers.add((await say(here, prompt)).worker)

        async with trio.open_nursery() as nursery:
            for prompt in "abcdef":
                nursery.start_soon(one, prompt)
        assert workers == only


async def test_fastest_routing_follows_the_measured_throughput(autojump_clock: MockClock) -> None:
    async with open_router(serve=models_of) as (here, world):
        ids = {name: peer.node_id for name, peer in world.peers.items()}
        responses = [await say(here, LONG, tokens=40, to="sim:fastest") for _ in range(4)]
        assert [one.worker for one in responses] == [ids["node1"], *3 * [ids["node3"]]]
        assert here.market.latencies.of(
            (await here.market.find("sim")).model, ids["node3"]
        ).tokens_per_s == pytest.approx(50, rel=0.1)
        world.kill(ids["node3"])
        assert (await say(here, LONG, tokens=40, to="sim:fastest")).worker not in (ids["node1"], ids["node3"])


async def test_latency_is_the_median_of_recent_responses(autojump_clock: MockClock) -> None:
    async with open_router() as (here, _):
        served = await here.market.find("sim")
        latencies = LatencyHistory()
        first, second, *_ = served.nodes
        for speed in (9, 1, 12):
            assert latencies.record(served, first, Latency(speed / 10, speed)) is (speed == 9), "20 were announced"
        assert latencies.of(served.model, first) == (0.9, 9)
        assert latencies.fastest(served)[-1] == first and latencies.of(served.model, second) == (None, None)
        autojump_clock.jump(LATENCY_TTL_S + 1)
        assert latencies.of(served.model, first) == (None, None)
        for number in range(LATENCY_ENTRIES_MAX):
            latencies.record(served, NodeId(number.to_bytes(32, "big")), Latency(1, 1))
        assert len(latencies._samples) == LATENCY_ENTRIES_MAX


def test_a_short_response_gives_no_throughput_measurement() -> None:
    assert (
        measure_latency(1, 2, 5, 31) == (1, 10)
        and measure_latency(1, 2, 5, 3) == (1, None)
        and measure_latency(1, None, 5, 0) == (None, None)
    )

"""Concurrent requests share one node, and a chat returns to the node that has it cached."""

from functools import partial

import pytest
import trio
from msgspec.structs import replace
from structlog.testing import capture_logs

from cyxnode.extensions.serving.router.limits import CONNECTION_IDLE_S
from cyxnode.extensions.serving.router.response_stream import ResponseStream
from cyxnode.gateway.routing.dispatcher import Dispatcher
from cyxnode.gateway.routing.market import Market
from cyxnode.gateway.routing.request import InferenceRequest
from cyxnode.protocol.inference import InferTask, Turn
from cyxnode.scheduler.wire.supervision import plain_nursery
from support.gateway.gateway_lines import LONG, open_router, say
from support.market.conversation_world import MODEL
from support.market.talkers_world import talkers
from support.serving.simulated_models import SimulatedModels

pytestmark = pytest.mark.slow


class EightPlaces(SimulatedModels):
    def __init__(self, _name):
        super().__init__([(MODEL, 400_000)], seconds_per_token=0.5)

    def offers(self):
        return tuple(replace(offer, at_once=8) for offer in super().offers())


async def test_eight_requests_run_on_one_node_at_once(autojump_clock):
    async with talkers(serve=EightPlaces, nodes=1) as world, plain_nursery() as nursery:
        router = Dispatcher(Market(world.service), nursery)
        texts = [[] for _ in range(8)]

        async def ask(pieces):
            await say(router, LONG, pieces, tokens=20)
            assert all(texts), "all have begun before the first one ends"

        async with plain_nursery() as requests:
            for pieces in texts:
                requests.start_soon(ask, pieces)
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("pause_s", [1, CONNECTION_IDLE_S + 30], ids=["open contracts", "closed contracts"])
async def test_more_chats_than_connections_each_stay_on_their_node(autojump_clock, pause_s):
    async with open_router() as (router, _):
        first_turns = {}

        async def begin(prompt):
            first_turns[prompt] = await say(router, prompt)

        for prompts in ("abc", "def"):
            async with plain_nursery() as nursery:
                for prompt in prompts:
                    nursery.start_soon(begin, prompt)
        assert len({response.worker for response in first_turns.values()}) >= 3
        await trio.sleep(pause_s)
        for prompt, first in first_turns.items():
            await trio.sleep(5)  # A spot check may be using the worker.
            task = InferTask(prompts=("And?",), turns=(Turn("user", prompt), Turn("assistant", first.text)))
            assert (await router.answer(InferenceRequest("sim", task), ResponseStream(print))).worker == first.worker


async def test_the_idle_connections_to_a_lost_worker_are_not_tried_one_by_one(autojump_clock):
    async with talkers(serve=EightPlaces, nodes=1) as world, plain_nursery() as nursery:
        router = Dispatcher(Market(world.service), nursery)
        async with plain_nursery() as requests:
            for _ in range(8):
                requests.start_soon(say, router, LONG)
        await world.world.nursery.start(partial(world.add, serves_models=True), "spare")
        await trio.sleep(60)
        await router.market.refresh()
        world.kill(world.peers["node0"].node_id)
        assert (await say(router, LONG)).worker == world.peers["spare"].node_id
        nursery.cancel_scope.cancel()


async def test_a_missing_spare_worker_causes_no_warning(autojump_clock):
    async with talkers(serve=EightPlaces, nodes=2) as world, plain_nursery() as nursery:
        router = Dispatcher(Market(world.service), nursery)
        await router.market.refresh()
        world.kill(world.peers["node0"].node_id)
        with capture_logs() as events:
            assert (await say(router, LONG)).worker == world.peers["node1"].node_id
            await trio.sleep(120)
        levels = {event["event"]: event["log_level"] for event in events}
        assert "no inference session" not in levels and levels["no contract bought"] == "info"
        nursery.cancel_scope.cancel()

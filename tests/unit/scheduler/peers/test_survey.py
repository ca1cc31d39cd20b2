"""A survey waits for its slowest peer only while the caller needs more."""

import pytest
import trio

from cyxnode.protocol.contract.statements import FLOAT32
from cyxnode.simulation.world.world import BALANCE, open_world
from support.market.node_world import PLAN, add_nodes

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("is_enough", "answer_count"), [(True, 1), (False, 2)])
async def test_a_survey_ends_with_the_first_answer_that_is_enough(autojump_clock, monkeypatch, is_enough, answer_count):
    async with open_world(PLAN) as world:
        await add_nodes(world, 3)
        buyer = world.new_peer("buyer", micro_cyx=BALANCE)
        await world.open_requester(buyer, lambda update: None)
        await trio.sleep(5)
        exchange = buyer.service.presence.exchange
        delays_s = iter((0.1, 1.0))
        answers = []

        async def answer_slowly(self, peer, *arguments):
            await trio.sleep(next(delays_s))
            answers.append(peer)
            return True

        with monkeypatch.context() as patch:
            patch.setattr(type(exchange), "ask", answer_slowly)
            await exchange.survey(FLOAT32, lambda: is_enough)
        assert len(answers) == answer_count

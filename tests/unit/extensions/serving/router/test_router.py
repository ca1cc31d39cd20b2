"""The router of a chat or an evaluation: it buys nothing spare, keeps to a total budget, and leaves nothing open."""

import pytest
import trio

from cyxnode.extensions.serving.buyer.asking import find_model
from cyxnode.extensions.serving.router.exchange import RequestCancelled
from cyxnode.extensions.serving.router.response_stream import ResponseStream
from cyxnode.extensions.serving.router.router import open_router
from cyxnode.protocol.errors import ExecutionFailed, LocalError
from cyxnode.protocol.inference import InferTask, max_billable_tokens
from cyxnode.protocol.units import JobId
from cyxnode.scheduler.buyer.terms import JobTerms
from support.gateway.gateway_lines import LONG
from support.market.talkers_world import talkers
from support.serving.scripted_models import ScriptedModels

pytestmark = pytest.mark.slow
TASK = InferTask(prompts=(LONG,), num_predict=40, seed=1)


async def open_contracts(world):
    party = world.service.party
    return [contract for contract in await party.ledger.contracts(party.me) if not contract.closed]


async def test_one_response_needs_one_contract_which_is_closed_afterwards(autojump_clock):
    async with talkers() as world:
        providers = await find_model(world.service, "sim", nodes=5)
        async with open_router(world.service, JobTerms()) as router:
            response = await router.answer(providers, TASK, ResponseStream(print))
            await trio.sleep(10)
            assert len(await open_contracts(world)) == 1
        await trio.sleep(10)
        assert router.spent == response.cost > 0 and not await open_contracts(world)


async def test_a_worker_whose_model_fails_is_replaced(autojump_clock):
    asked_nodes = []

    class BrokenOnFirstNode(ScriptedModels):
        def session(self, model, task):
            asked_nodes.append(self)
            if self is asked_nodes[0]:
                raise ExecutionFailed("the model process has crashed")
            return super().session(model, task)

    async with talkers(serve=lambda _: BrokenOnFirstNode([{"text": "Boats."}])) as world:
        async with open_router(world.service, JobTerms()) as router:
            response = await router.answer(await find_model(world.service, "sim"), TASK, ResponseStream(print))
        assert (response.text, len(asked_nodes), router.spent) == ("Boats.", 2, response.cost)


async def test_concurrent_requests_use_up_a_budget_but_never_exceed_it(autojump_clock):
    costs = []
    fields = []

    async def ask():
        try:
            costs.append((await router.answer(providers, TASK, ResponseStream(print))).cost)
        except LocalError as error:
            fields.append(error.field)

    async with talkers() as world:
        providers = await find_model(world.service, "sim", nodes=5)
        most = providers.cost(max_billable_tokens(TASK))
        async with open_router(world.service, JobTerms(budget=3 * most)) as router, trio.open_nursery() as nursery:
            for _ in range(30):
                nursery.start_soon(ask)
    assert 2 * most <= sum(costs) == router.spent <= 3 * most and set(fields) == {"budget"}


async def test_a_stopped_request_leaves_no_auction_behind(autojump_clock):
    async with talkers() as world:
        providers = await find_model(world.service, "sim", nodes=5)
        for node in world.nodes.values():
            assert node.leaser.take(JobId(b"of somebody else"), "train", b"")
        stream = ResponseStream(print)

        async def stop():
            await trio.sleep(3)
            assert world.service.sales.sales
            stream.stop_requested.set()

        world.world.nursery.start_soon(stop)
        with trio.fail_after(5), pytest.raises(RequestCancelled):
            async with open_router(world.service, JobTerms()) as router:
                await router.answer(providers, TASK, stream)
        assert not world.service.runs

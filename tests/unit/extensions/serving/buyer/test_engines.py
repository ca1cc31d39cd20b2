"""Nodes that serve one model on different engines never verify each other, and replay is paid as generation."""

from contextlib import asynccontextmanager

import pytest
import trio
from msgspec import UNSET, structs

from cyxnode.extensions.serving.buyer.asking import find_model, inference_request
from cyxnode.extensions.serving.conversations.buyer import Conversation, open_conversation
from cyxnode.extensions.serving.router import router
from cyxnode.extensions.serving.text.engine_names import TORCH_ENGINE
from cyxnode.protocol.evidence.receipt import open_receipt, verify_receipt
from cyxnode.protocol.inference import InferTask
from cyxnode.scheduler.buyer.terms import JobTerms
from cyxnode.scheduler.worker.claims.claims import ClaimSender
from support.gateway.gateway_lines import open_router, say, workers
from support.market.conversation_world import MODEL, ORDER, conversations
from support.market.talkers_world import talkers
from support.serving.simulated_models import SimulatedModels

pytestmark = pytest.mark.slow
ENGINE = "llama.cpp/1/1"
TASK = InferTask(prompts=("Well", "So"), num_predict=200)


class EngineModels(SimulatedModels):
    """Gives other responses for each `variant`, which is the engine's name at first."""

    def __init__(self, engine=ENGINE):
        super().__init__([(MODEL, 400_000)], engine=engine)
        self.variant = str(engine)

    @asynccontextmanager
    async def session(self, model, task):
        async with super().session(model, structs.replace(task, system=self.variant)) as session:
            yield session


def by_node(*engines):
    return lambda name: EngineModels(engines[int(name.removeprefix("node"))])


async def job_request(network):
    providers = await find_model(network.service, "sim", nodes=len(network.nodes), judged=True)
    return inference_request(providers, TASK, JobTerms())


async def jurors(network, pool):
    ledger = network.service.party.ledger
    slot = await ledger.slot()
    return {entry.key for entry in (await ledger.roll(pool)).places if entry.memory_mb and entry.until > slot}


@pytest.mark.parametrize(("majority", "minority", "speedup"), [(ENGINE, TORCH_ENGINE, 1), (TORCH_ENGINE, ENGINE, 15)])
async def test_a_job_stays_among_the_nodes_of_one_engine(autojump_clock, majority, minority, speedup):
    engines = (majority, majority, majority, minority, minority, "")
    async with talkers(serve=by_node(*engines), nodes=6, min_jurors=0) as network:
        request = await job_request(network)
        result = await network.service.submit(request)
        nodes = list(network.nodes.values())
        gains = [await network.gain(node) for node in nodes]
        assert await jurors(network, request.pool) == {node.party.me for node in nodes[:3]}
    assert [contract.status for contract in result.money.contracts] == ["paid"]
    assert min(gains[:3]) > 0 and gains[3:] == [0, 0, 0]
    assert request.order.task.date is not UNSET
    assert verify_receipt(result.receipt)
    terms = open_receipt(result.receipt).award.terms
    assert terms.fee == 38_000 + -(-4 * request.size.work_mflop // speedup)


async def test_a_claim_survives_a_restart_after_which_the_model_rounds_differently(autojump_clock, monkeypatch):
    have_approved = ClaimSender._have_approved
    send_worker, workers = trio.open_memory_channel(1)

    async def hang_once(sender, **arguments):
        monkeypatch.setattr(ClaimSender, "_have_approved", have_approved)
        await send_worker.send(sender.contract.worker)
        await trio.sleep_forever()

    async def restart():
        models = EngineModels()
        models.variant = "another batch"
        network.serve = lambda name: models
        name = network.kill(await workers.receive())
        await trio.sleep(1)
        await network.add(name, serves_models=True)

    monkeypatch.setattr(ClaimSender, "_have_approved", hang_once)
    async with talkers(serve=by_node(*[ENGINE] * 3), nodes=3, min_jurors=0) as network:
        network.world.nursery.start_soon(restart)
        result = await network.service.submit(await job_request(network))
    assert [contract.status for contract in result.money.contracts] == ["paid"]
    assert result.receipt["verification"] == "approved by jurors"


@pytest.mark.parametrize(
    ("engines", "is_checked"), [([ENGINE] * 5, True), ([UNSET, *"abcd"], False), ([""] * 5, False)]
)
async def test_a_spot_check_needs_a_node_with_the_same_engine(autojump_clock, engines, is_checked, monkeypatch):
    judge = Conversation.judge
    checks = []

    async def record(conversation, task, reply):
        checks.append((bool(task.date), await judge(conversation, task, reply)))
        return checks[-1][1]

    monkeypatch.setattr(router, "SPOT_CHECK_ONE_IN", 1)
    monkeypatch.setattr(Conversation, "judge", record)
    async with open_router(serve=by_node(*engines)) as (gateway, _):
        for prompt in "ab":
            await say(gateway, prompt)
            await trio.sleep(5)
        assert len(workers(gateway)) == 2
    assert set(checks) == ({(True, "")} if is_checked else set())


async def test_a_replay_costs_as_much_as_the_response(autojump_clock):
    task = InferTask(prompts=("Well",))
    async with conversations(EngineModels()) as world:
        conversation = open_conversation(world.offices["buyer"], world.start(), ORDER)
        response = await conversation.ask(task)
        assert await conversation.judge(task, response.reply()) == ""
        assert conversation.usage.units == 2 * response.units

"""Conversations on real nodes: the sale, payment per response, and how they share a node with other work."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

import pytest
import trio
from msgspec.structs import replace as altered
from trio.testing import MockClock

from cyxnode.client.requester.explanation import explain
from cyxnode.client.requester.summary import summarise
from cyxnode.extensions.serving.conversations.buyer import Conversation
from cyxnode.extensions.serving.conversations.converse import converse
from cyxnode.protocol.errors import LocalError, TransientError
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.language_model import model_id
from cyxnode.protocol.limits.conversation import IDLE_RESERVATION_S, SIGNING_TIMEOUT_S
from cyxnode.protocol.limits.job import ACCOUNTS_POLL_S
from cyxnode.protocol.ports.transport import Stream
from cyxnode.protocol.units import JobId
from cyxnode.scheduler.buyer.log.job_log import read_job_logs
from cyxnode.simulation.world.world import BALANCE
from support.market.conversation_world import MODEL, ORDER
from support.market.talkers_world import CONVERSATION_REQUEST, talkers

pytestmark = pytest.mark.slow


async def test_a_conversation_is_sold_and_paid_by_usage(autojump_clock: MockClock) -> None:
    async with talkers() as network:
        chunks: list[str] = []
        async with converse(network.service, CONVERSATION_REQUEST) as conversation:
            answers = [
                await conversation.ask(InferTask(prompts=(text,), num_predict=20), chunks.append) for text in "ab"
            ]
        assert "".join(chunks) == "".join(answer.text for answer in answers) and all(answer.text for answer in answers)
        await trio.sleep(5)
        terms = conversation.contract.terms
        units = sum(answer.units for answer in answers)
        gains = [gain for node in network.nodes.values() if (gain := await network.gain(node))]
        cost = terms.price * units // terms.units
        assert 0 < units < terms.units and gains == [cost - cost // 10]
        (job_log,) = read_job_logs(network.buyer.journal, 9)
        one = summarise(job_log, running=False)
        assert explain(job_log, job_log.ended_at_ms, running=False).why.count("received 2 responses") == 1
        assert (one.outcome, one.cost_micro_cyx) == ("completed", cost)
        assert await network.service.party.ledger.contracts(network.buyer.node_id) == (), "its rent has come back"


async def test_a_node_refuses_a_buyer_after_two_unpaid_responses(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def sign(session: Conversation, stream: Stream) -> None:
        if not session.usage.units:
            await honest(session, stream)

    honest = Conversation._sign
    monkeypatch.setattr(Conversation, "_sign", sign)
    async with talkers() as network:
        for peer in list(network.peers.values())[1:]:
            network.kill(peer.node_id)
        for _ in range(2):
            async with converse(network.service, CONVERSATION_REQUEST) as conversation:
                assert (await conversation.ask(InferTask(prompts=("a",), num_predict=20))).text
            await trio.sleep(2 * SIGNING_TIMEOUT_S)
        with pytest.raises(LocalError, match="no worker accepted the job"):
            async with converse(network.service, CONVERSATION_REQUEST):
                raise AssertionError("a third answer for nothing")


async def test_a_node_that_leaves_is_paid_for_its_conversation_first(autojump_clock: MockClock) -> None:
    async with talkers() as network, converse(network.service, CONVERSATION_REQUEST) as conversation:
        await conversation.ask(InferTask(prompts=("a",), num_predict=20))
        worker = next(node for node in network.nodes.values() if node.party.me == conversation.contract.worker)
        with trio.fail_after(9):
            await worker.leave()
        assert await network.gain(worker) > 0


async def test_a_conversation_resumes_after_its_worker_restarts(autojump_clock: MockClock) -> None:
    async with talkers() as network:
        async with converse(network.service, CONVERSATION_REQUEST) as conversation:
            first = await conversation.ask(InferTask(prompts=("a",), num_predict=20))
            name = network.kill(conversation.contract.worker)
            await network.world.nursery.start(partial(network.add, serves_models=True), name)
            await trio.sleep(5)
            again = await conversation.ask(InferTask(prompts=("a",), num_predict=20))
            assert again.text == first.text and conversation.usage.number == 2
        await trio.sleep(5)
        assert await network.gain(network.nodes[name]) > 0


async def test_locked_funds_are_refunded_after_the_worker_dies(autojump_clock: MockClock) -> None:
    async with talkers() as network:
        async with converse(network.service, CONVERSATION_REQUEST) as conversation:
            for peer in network.peers.values():
                network.kill(peer.node_id)
            with pytest.raises(TransientError, match="connection to the worker was lost"):
                await conversation.ask(InferTask(prompts=("a",)))
        await trio.sleep(ACCOUNTS_POLL_S + 120)
        ledger = network.service.party.ledger
        assert await ledger.contract(conversation.contract.job) is None
        (job_log,) = read_job_logs(network.buyer.journal, 9)
        assert (job_log.cost, job_log.account.money.locked_micro_cyx) == (0, 0)
        assert (await ledger.purse(network.buyer.node_id)).balance == BALANCE


async def test_nodes_without_the_model_decline_a_conversation(autojump_clock: MockClock) -> None:
    async with talkers(serves_models=False) as network:
        with pytest.raises(LocalError, match="5 nodes without the model"):
            async with converse(network.service, CONVERSATION_REQUEST.with_terms(budget=BALANCE // 2)):
                pass


async def test_an_idle_conversation_does_not_block_a_paying_buyer(autojump_clock: MockClock) -> None:
    async with talkers() as network, converse(network.service, CONVERSATION_REQUEST) as idle:
        await idle.ask(InferTask(prompts=("a",), num_predict=20))
        worker = next(node for node in network.nodes.values() if node.party.me == idle.contract.worker)
        await trio.sleep(IDLE_RESERVATION_S / 2)
        assert worker.leaser.busy
        await trio.sleep(IDLE_RESERVATION_S)
        assert not worker.leaser.busy
        await idle.ask(InferTask(prompts=("b",), num_predict=20))
        assert worker.leaser.busy, "who comes back has its place again"
        await trio.sleep(2 * IDLE_RESERVATION_S)
        assert worker.leaser.take(JobId(b"of somebody who pays"), "train", b"")
        with pytest.raises(TransientError):
            await idle.ask(InferTask(prompts=("c",), num_predict=20))
        await trio.sleep(5)
        assert await network.gain(worker) > 0 and idle.usage.number == 2


SERVED = altered(MODEL, kind="server", name="big")
SHARED = replace(CONVERSATION_REQUEST, order=altered(ORDER, model=model_id(SERVED)), model="big")


async def test_conversations_that_resume_after_idling_still_share_a_model_server(autojump_clock: MockClock) -> None:
    async with talkers(SERVED) as network:
        for peer in list(network.peers.values())[1:]:
            network.kill(peer.node_id)
        async with converse(network.service, SHARED) as one, converse(network.service, SHARED) as other:
            for _ in range(2):
                for session in one, other:
                    assert (await session.ask(InferTask(prompts=("a",), num_predict=20))).text
                await trio.sleep(2 * IDLE_RESERVATION_S)

"""A conversation among real nodes: sold, held, paid answer by answer; and what a node does with it besides."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

import pytest
import trio
from msgspec.structs import replace as altered
from trio.testing import MockClock

from cyxnode.client.requester.explanation import explain
from cyxnode.client.requester.summary import summarise
from cyxnode.executor.text.model import model_id
from cyxnode.protocol.errors import LocalError, TransientError
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.limits.conversation import IDLE_RESERVATION_S, SIGNING_TIMEOUT_S
from cyxnode.protocol.limits.job import ACCOUNTS_POLL_S
from cyxnode.protocol.ports.transport import Stream
from cyxnode.protocol.units import JobId
from cyxnode.scheduler.buyer.conversation import Conversation
from cyxnode.scheduler.buyer.log.job_log import read_job_logs
from cyxnode.simulation.world.world import BALANCE
from support.market.conversation_world import MODEL, ORDER
from support.market.talkers_world import WISH, talkers

pytestmark = pytest.mark.slow


async def test_a_conversation_is_sold_and_paid_for_what_came(autojump_clock: MockClock) -> None:
    async with talkers() as here:
        heard: list[str] = []
        async with here.service.converse(WISH) as conversation:
            answers = [
                await conversation.ask(InferTask(prompts=(text,), num_predict=20), heard.append) for text in "ab"
            ]
        assert "".join(heard) == "".join(answer.text for answer in answers) and all(answer.text for answer in answers)
        await trio.sleep(5)
        terms, units = conversation.contract.terms, sum(answer.units for answer in answers)
        gains = [gain for node in here.nodes.values() if (gain := await here.gain(node))]
        whole = terms.price * units // terms.units
        assert 0 < units < terms.units and gains == [whole - whole // 10]
        (told,) = read_job_logs(here.buyer.journal, 9)
        one = summarise(told, running=False)
        assert explain(told, told.ended_at_ms, running=False).why.count("the buyer signed for 2 responses") == 1
        assert (one.status, one.cost_micro_cyx) == ("settled", whole)
        assert await here.service.party.ledger.contracts(here.buyer.node_id) == (), "its rent has come back"


async def test_who_does_not_pay_for_answers_gets_two_of_a_node(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def sign(talk: Conversation, stream: Stream) -> None:
        if not talk.usage.units:
            await honest(talk, stream)

    honest = Conversation._sign
    monkeypatch.setattr(Conversation, "_sign", sign)
    async with talkers() as here:
        for peer in list(here.peers.values())[1:]:
            here.kill(peer.node_id)
        for _ in range(2):
            async with here.service.converse(WISH) as conversation:
                assert (await conversation.ask(InferTask(prompts=("a",), num_predict=20))).text
            await trio.sleep(2 * SIGNING_TIMEOUT_S)
        with pytest.raises(LocalError, match="no worker accepted the job"):
            async with here.service.converse(WISH):
                raise AssertionError("a third answer for nothing")


async def test_a_node_that_leaves_is_paid_for_its_conversation_first(autojump_clock: MockClock) -> None:
    async with talkers() as here, here.service.converse(WISH) as conversation:
        await conversation.ask(InferTask(prompts=("a",), num_predict=20))
        worker = next(node for node in here.nodes.values() if node.party.me == conversation.contract.worker)
        with trio.fail_after(9):
            await worker.leave()
        assert await here.gain(worker) > 0


async def test_a_conversation_goes_on_when_its_worker_is_back(autojump_clock: MockClock) -> None:
    async with talkers() as here:
        async with here.service.converse(WISH) as conversation:
            first = await conversation.ask(InferTask(prompts=("a",), num_predict=20))
            name = here.kill(conversation.contract.worker)
            await here.world.nursery.start(partial(here.add, talks=True), name)
            await trio.sleep(5)
            again = await conversation.ask(InferTask(prompts=("a",), num_predict=20))
            assert again.text == first.text and conversation.usage.number == 2
        await trio.sleep(5)
        assert await here.gain(here.nodes[name]) > 0


async def test_what_a_worker_that_died_has_bound_comes_back(autojump_clock: MockClock) -> None:
    async with talkers() as here:
        async with here.service.converse(WISH) as conversation:
            for peer in here.peers.values():
                here.kill(peer.node_id)
            with pytest.raises(TransientError, match="connection to the worker was lost"):
                await conversation.ask(InferTask(prompts=("a",)))
        await trio.sleep(ACCOUNTS_POLL_S + 120)
        ledger = here.service.party.ledger
        assert await ledger.contract(conversation.contract.job) is None
        (told,) = read_job_logs(here.buyer.journal, 9)
        assert (told.cost, told.account.money.locked_micro_cyx) == (0, 0)
        assert (await ledger.purse(here.buyer.node_id)).balance == BALANCE


async def test_nobody_sells_a_conversation_who_serves_no_models(autojump_clock: MockClock) -> None:
    async with talkers(talks=False) as here:
        with pytest.raises(LocalError, match="5 nodes without the model"):
            async with here.service.converse(WISH.with_terms(budget=BALANCE // 2)):
                pass


async def test_who_asks_nothing_keeps_no_paying_buyer_out(autojump_clock: MockClock) -> None:
    async with talkers() as here, here.service.converse(WISH) as idle:
        await idle.ask(InferTask(prompts=("a",), num_predict=20))
        worker = next(node for node in here.nodes.values() if node.party.me == idle.contract.worker)
        await trio.sleep(IDLE_RESERVATION_S / 2)
        assert worker.bidder.busy
        await trio.sleep(IDLE_RESERVATION_S)
        assert not worker.bidder.busy
        await idle.ask(InferTask(prompts=("b",), num_predict=20))
        assert worker.bidder.busy, "who comes back has its place again"
        await trio.sleep(2 * IDLE_RESERVATION_S)
        assert worker.bidder.take(JobId(b"of somebody who pays"), "train", b"")
        with pytest.raises(TransientError):
            await idle.ask(InferTask(prompts=("c",), num_predict=20))
        await trio.sleep(5)
        assert await here.gain(worker) > 0 and idle.usage.number == 2


SERVED = altered(MODEL, kind="server", name="big")
SHARED = replace(WISH, order=altered(ORDER, model=model_id(SERVED)), model="big")


async def test_conversations_that_go_on_after_a_pause_share_a_model_server_again(autojump_clock: MockClock) -> None:
    async with talkers(SERVED) as here:
        for peer in list(here.peers.values())[1:]:
            here.kill(peer.node_id)
        async with here.service.converse(SHARED) as one, here.service.converse(SHARED) as other:
            for _ in range(2):
                for talk in one, other:
                    assert (await talk.ask(InferTask(prompts=("a",), num_predict=20))).text
                await trio.sleep(2 * IDLE_RESERVATION_S)

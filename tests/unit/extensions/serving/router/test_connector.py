"""Tests how the router reuses and renews open contracts, and balances prompts across them."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import groupby
from typing import cast
from unittest.mock import Mock

import pytest
import trio
from msgspec.structs import replace
from trio.testing import MockClock

from cyxnode.extensions.serving.conversations.busy import NodesBusy
from cyxnode.extensions.serving.conversations.buyer import Conversation
from cyxnode.extensions.serving.router.budget import Budget
from cyxnode.extensions.serving.router.connections import ConnectionPool, Purchase, Waiter, WorkerConnection
from cyxnode.extensions.serving.router.limits import CONNECTION_IDLE_S, SOLD_OUT_S
from cyxnode.extensions.serving.router.response_stream import CompletedResponse, ResponseStream
from cyxnode.gateway.refusals import Refused
from cyxnode.gateway.routing.dispatcher import Dispatcher
from cyxnode.gateway.routing.market import Market
from cyxnode.gateway.routing.request import InferenceRequest
from cyxnode.protocol.errors import LocalError, TransientError
from cyxnode.protocol.inference import InferTask, Turn
from cyxnode.protocol.language_model import model_id
from cyxnode.protocol.messages.trade import Decline, Reason
from cyxnode.protocol.pool_ids import model_pool
from cyxnode.protocol.units import JobId, base58
from cyxnode.scheduler.buyer.auction.sellers import ANYBODY
from cyxnode.scheduler.wire.supervision import plain_nursery
from cyxnode.simulation.world.world import BALANCE
from support.gateway.gateway_lines import LONG, open_router, say
from support.market.conversation_world import MODEL, serving
from support.market.talkers_world import CONVERSATION_REQUEST, talkers

pytestmark = pytest.mark.slow


async def test_one_contract_is_reused_until_it_is_idle(autojump_clock: MockClock) -> None:
    async with open_router() as (here, world):
        first = await say(here, "a")
        second = await say(here, "b")
        assert first.job == second.job and first.cost > 0
        ledger = world.service.party.ledger
        assert await ledger.contract(first.job) is not None
        await trio.sleep(CONNECTION_IDLE_S + 10)
        assert await ledger.contract(first.job) is None
        third = await say(here, "c")
        assert third.job != first.job


async def test_an_answer_costs_what_the_market_shows(autojump_clock: MockClock) -> None:
    async with open_router() as (here, _):
        response = await say(here, LONG)
        served = await here.market.find("sim", vectors=False)
        assert response.cost == pytest.approx(
            served.cost(response.prompt_tokens + 4 * response.generated_tokens), abs=1
        )


async def test_a_cancelled_response_is_charged_for_its_generated_part(autojump_clock: MockClock) -> None:
    async with open_router() as (here, _):
        charged = list[int]()
        pieces = list[str]()
        await say(here, "a")
        response_stream = ResponseStream(pieces.append, charge=charged.append)
        with trio.move_on_after(1):
            await here.answer(
                InferenceRequest("sim", InferTask(prompts=(LONG,), num_predict=40, seed=1)), response_stream
            )
        assert pieces and not charged
        await trio.sleep(10)
        assert sum(charged) > 0


async def test_an_unverifiable_model_is_sold_only_without_a_jury(autojump_clock: MockClock) -> None:
    served = replace(MODEL, kind="server", name="big")
    async with open_router(models=[served]) as (here, world):
        response = await here.answer(
            InferenceRequest("big", InferTask(prompts=("a",), num_predict=9)), ResponseStream(print)
        )
        assert response.text and response.cost > 0
        assert not (await world.service.party.ledger.roll(model_pool(model_id(served)))).places
        with pytest.raises(LocalError, match="jurors cannot verify it"):
            await here.market.find("big", vectors=False, judged=True)


async def test_concurrent_prompts_queue_when_funds_cover_one_contract(autojump_clock: MockClock) -> None:
    responses = list[CompletedResponse]()
    speakers = list[str]()

    async def one(prompt: str) -> None:
        request = InferenceRequest("sim", InferTask(prompts=(prompt,), num_predict=20, seed=1))
        responses.append(await here.answer(request, ResponseStream(lambda text: speakers.append(prompt))))

    async with open_router(budget=BALANCE * 2 // 3) as (here, _), trio.open_nursery() as nursery:
        await here.market.find("sim")
        for prompt in "abcd":
            nursery.start_soon(one, prompt)
            await trio.sleep(0.01)
    assert len(responses) == 4 and all(answer.text and answer.cost > 0 for answer in responses)
    assert len({answer.job for answer in responses}) == 1
    assert [prompt for prompt, _ in groupby(speakers)] == list("abcd"), "one after another, in order of arrival"


async def test_insufficient_funds_give_status_402_immediately(autojump_clock: MockClock) -> None:
    async with open_router(budget=2 * BALANCE) as (here, _):
        start_time = trio.current_time()
        with pytest.raises(Refused, match="the escrow balance and the wallet hold less") as refused:
            await say(here, "a")
        assert refused.value.status == 402 and trio.current_time() < start_time + 5


async def test_nobody_waits_for_nodes_that_are_busy_for_long(autojump_clock: MockClock) -> None:
    async with open_router() as (here, world):
        for minutes, node in enumerate(world.nodes.values(), 29):
            decline = Decline(Reason.BUSY, "another job is running", 60 * minutes)
            node.leaser.sharing_obstacle = lambda pool, decline=decline: decline
        start_time = trio.current_time()
        with pytest.raises(NodesBusy, match=r"serve sim is busy until about \d\d:\d\d.*: another job is") as busy:
            await say(here, "a")
        assert trio.current_time() < start_time + 5 and busy.value.wait_s == 29 * 60
        node.leaser.sharing_obstacle = lambda pool: Decline(Reason.BUSY, "a script is running", is_open_ended=True)
        with trio.fail_after(5), pytest.raises(NodesBusy):
            await say(here, "a")
        free_at = trio.current_time() + 20
        starting = Decline(Reason.BUSY, "a job is starting")
        node.leaser.sharing_obstacle = lambda pool: starting if trio.current_time() < free_at else None
        assert (await say(here, "a")).worker == node.party.me, "a node that is busy only briefly is waited for"


async def test_a_dialogue_stays_on_the_worker_that_has_cached_it(autojump_clock: MockClock) -> None:
    async with open_router() as (here, _):
        began = dict[str, CompletedResponse]()

        async def begin(prompt: str) -> None:
            began[prompt] = await say(here, prompt)

        async with trio.open_nursery() as nursery:
            for prompt in "abc":
                nursery.start_soon(begin, prompt)
        assert len({one.worker for one in began.values()}) == 3
        for prompt in "cabcba":
            await trio.sleep(1)  # some answers are scored, by a worker that is busy meanwhile
            turns = (Turn("user", prompt), Turn("assistant", began[prompt].text))
            task = InferTask(prompts=("And then?",), turns=turns, num_predict=5)
            assert (await here.answer(InferenceRequest("sim", task), ResponseStream(print))).worker == began[
                prompt
            ].worker


async def test_concurrent_prompts_go_to_several_workers(autojump_clock: MockClock) -> None:
    async with open_router() as (here, _):
        responses = list[CompletedResponse]()

        async def one(prompt: str) -> None:
            responses.append(await say(here, prompt))

        async with trio.open_nursery() as nursery:
            for prompt in "abcdefgh":  # there are five nodes
                nursery.start_soon(one, prompt)
        assert len(responses) == 8 and 2 <= len({one.worker for one in responses}) <= 5


async def test_a_request_waiting_for_its_budget_holds_no_worker(autojump_clock: MockClock) -> None:
    @asynccontextmanager
    async def wait(most: int) -> AsyncIterator[None]:
        await trio.sleep(60)
        yield

    async with open_router() as (here, _), trio.open_nursery() as nursery:
        for _ in range(8):
            request = InferenceRequest("sim", InferTask(prompts=("a",), num_predict=5))
            nursery.start_soon(here.answer, request, ResponseStream(print, reserve=wait))
        await trio.sleep(5)
        with trio.fail_after(5):
            await say(here, "b")


async def test_a_model_server_serves_prompts_up_to_its_max_concurrency(autojump_clock: MockClock) -> None:
    served = replace(MODEL, kind="server", name="big")
    responses = list[CompletedResponse]()
    jobs = set[int]()
    async with open_router(models=[served]) as (here, world):

        async def one() -> None:
            task = InferTask(prompts=(LONG,), num_predict=40, seed=1)
            responses.append(await here.answer(InferenceRequest("big", task), ResponseStream(lambda text: count())))

        def count() -> None:
            jobs.update(len(node.leaser.active_leases) for node in world.nodes.values())

        async with trio.open_nursery() as nursery:
            for _ in range(40):
                nursery.start_soon(one)
        assert len(responses) == 40 and max(jobs) == 4, "as many as a node says that it takes, and no more"
        assert len({one.job for one in responses}) > 5, "more contracts than there are nodes"


def sold_out_pool() -> tuple[ConnectionPool, WorkerConnection]:
    pool = ConnectionPool(purchases=[first := Purchase(ANYBODY), second := Purchase(ANYBODY)])
    pool.line.append(Waiter(CONVERSATION_REQUEST))
    conversation = Mock(**{"usage.units": 0, "contract.terms.units": 1, "contract.terms.price": 1})
    connection = WorkerConnection(cast(Conversation, conversation), pool, Budget())
    pool.finish(first, connection)
    pool.finish(second, TransientError("all others are busy"))
    assert pool.sold_out_until(ANYBODY)
    return pool, connection


async def test_a_purchase_failure_is_cleared_when_a_contract_ends() -> None:
    """Prompts that wait for the only worker would all be refused when its contract is used up."""
    pool, connection = sold_out_pool()
    connection.close()
    assert pool.line[0].failure is None and not pool.sold_out_until(ANYBODY)


async def test_capacity_is_restored_after_the_sold_out_period(autojump_clock: MockClock) -> None:
    """Other nodes may have capacity by then, and no contract ends under steady load."""
    pool, _ = sold_out_pool()
    await trio.sleep(SOLD_OUT_S)
    assert not pool.sold_out_until(ANYBODY)


async def test_an_answer_ends_before_a_stop_word(autojump_clock: MockClock) -> None:
    async with open_router() as (here, _):
        whole = await say(here, LONG, tokens=40)
        words = whole.text.split(" ")
        cut = await say(here, LONG, None, f"{words[4]} {words[5]}", tokens=40)
        assert cut.text == " ".join(words[:4]) + " "
        assert (cut.ended, cut.stop_sequence) == ("stop", f"{words[4]} {words[5]}")
        assert cut.generated_tokens == 5 < whole.generated_tokens and cut.cost < whole.cost


async def test_invalid_requests_are_refused_without_breaking_the_router(autojump_clock: MockClock) -> None:
    async with open_router() as (here, _):
        with pytest.raises(Refused, match=r"no node serves 'other'.*sim"):
            await here.answer(InferenceRequest("other", InferTask(prompts=("a",))), ResponseStream(print))
        with pytest.raises(LocalError, match="cannot be used with a plain text completion"):
            await here.answer(
                InferenceRequest("sim", InferTask(prompts=("a",), plain=True, system="Be kind.")),
                ResponseStream(print),
            )
        assert (await say(here, "and then?")).text
    async with open_router(budget=1_000) as (here, _):
        with pytest.raises(LocalError, match="max_tokens"):
            await say(here, "a")


@pytest.mark.parametrize("nodes", [1, 2])
async def test_all_choices_of_workers_share_one_line(autojump_clock: MockClock, nodes: int) -> None:
    """Only one node has a slot for us, and the line is longer than an auction waits for a busy node."""
    served = list[int]()

    async def one(number: int) -> None:
        await say(here, LONG, to=names[number % 3])
        served.append(number)

    serve = lambda name: serving(seconds_per_token=0.5)  # noqa: E731
    async with talkers(nodes=nodes, serve=serve) as world, plain_nursery() as nursery:
        here = Dispatcher(Market(world.service), nursery)
        free, *others = world.nodes.values()
        assert all(node.leaser.take(JobId(b"of somebody else"), "train", b"") for node in others)
        names = "sim", "sim:fastest", f"sim:{base58(free.party.me)}"
        await here.market.find("sim")
        async with plain_nursery() as requests:
            for number in range(24):
                requests.start_soon(one, number)
                await trio.sleep(0.01)
        assert served == list(range(24))
        nursery.cancel_scope.cancel()


async def test_a_request_for_a_busy_node_fails_alone_and_holds_up_no_other(autojump_clock: MockClock) -> None:
    async def ask_busy_node() -> None:
        with pytest.raises(NodesBusy):
            await say(here, "a", to=f"sim:{base58(busy.party.me)}")

    async with open_router() as (here, world), trio.open_nursery() as nursery:
        busy = world.nodes["node0"]
        assert busy.leaser.take(JobId(b"of somebody else"), "train", b"")
        await say(here, "a")
        nursery.start_soon(ask_busy_node)
        await trio.sleep(1)
        with trio.fail_after(5):
            await say(here, "b")

"""Tests failover from workers that fail, stall or cheat, and how long they are then avoided."""

from __future__ import annotations

from typing import Any

import pytest
import trio
from msgspec.structs import replace
from trio.testing import MockClock

from cyxnode.extensions.serving.conversations import response as growing
from cyxnode.extensions.serving.conversations.busy import NodesBusy
from cyxnode.extensions.serving.conversations.buyer import Conversation
from cyxnode.extensions.serving.conversations.usage import LogprobsCallback, MeteredResponse, TextCallback
from cyxnode.extensions.serving.router import router as router_module
from cyxnode.extensions.serving.router.limits import CACHED_WORKER_WAIT_S, FAILED_WORKER_COOLDOWN_S
from cyxnode.extensions.serving.router.response_stream import ResponseStream
from cyxnode.gateway.refusals import status_of
from cyxnode.gateway.routing.dispatcher import Dispatcher
from cyxnode.gateway.routing.request import InferenceRequest
from cyxnode.protocol.errors import ExecutionFailed, LocalError, RemoteError
from cyxnode.protocol.inference import InferTask, Turn
from cyxnode.protocol.limits.conversation import IDLE_RESERVATION_S
from cyxnode.protocol.messages.conversation import Prompt
from cyxnode.protocol.messages.trade import Decline, Reason
from cyxnode.protocol.units import JobId, NodeId
from cyxnode.scheduler.buyer import funds
from cyxnode.scheduler.buyer.auction.auction import Auction
from cyxnode.scheduler.buyer.pricing import Pricing
from cyxnode.scheduler.contract.funding import fill_purse
from cyxnode.simulation.world.world import BALANCE
from support.gateway.gateway_lines import LONG, open_router, say, workers
from support.market.conversation_world import MODEL, Pretending

pytestmark = pytest.mark.slow


def avoid(here: Dispatcher, worker: NodeId) -> None:
    here.router.connector.failures.record(worker, RemoteError("it has stalled"))


def avoided_nodes(here: Dispatcher) -> frozenset[NodeId]:
    return here.router.connector.failures.nodes


async def test_a_standby_worker_gets_a_contract(autojump_clock: MockClock) -> None:
    async with open_router() as (here, world):
        first = await say(here, "a")
        await trio.sleep(5)
        workers = [
            contract.worker
            for contract in await world.service.party.ledger.contracts(world.service.party.me)
            if not contract.closed
        ]
        assert len(workers) == 2 == len(set(workers)) and first.worker in workers


async def test_a_worker_whose_idle_slot_was_taken_is_not_blamed(autojump_clock: MockClock) -> None:
    async with open_router() as (here, world):
        await say(here, "a")
        await trio.sleep(2 * IDLE_RESERVATION_S)
        _, second = workers(here)
        node = next(node for node in world.nodes.values() if node.party.me == second)
        assert node.leaser.take(JobId(b"of somebody else"), "train", b"")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(say, here, LONG)
            assert (await say(here, "b")).worker != second
        assert not avoided_nodes(here)


async def test_avoided_workers_are_used_when_no_other_is_left(autojump_clock: MockClock) -> None:
    """All workers may share one model server that has since restarted."""
    async with open_router() as (here, world):
        for node in world.nodes.values():
            avoid(here, node.party.me)
        assert (await say(here, "a")).text


@pytest.mark.parametrize("others_fate", ["die", "die and are avoided", "die after their bids"])
async def test_an_avoided_worker_is_used_when_the_others_have_died_unnoticed(
    others_fate: str, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The buyer's records still show the others as alive, and in one case no longer show the avoided worker."""
    async with open_router() as (here, world):
        avoided, *others = (node.party.me for node in world.nodes.values())
        avoid(here, avoided)
        if others_fate == "die and are avoided":
            offers = Pricing.offers
            monkeypatch.setattr(
                Pricing, "offers", lambda *args: {node: each for node, each in offers(*args).items() if node != avoided}
            )
            for node in others:
                avoid(here, node)
        if others_fate == "die after their bids":
            on_bid = Auction.on_bid

            def kill_bidder(auction: Auction, bid: Any, now_ms: int) -> None:
                if bid.sender != avoided:
                    world.kill(bid.sender)
                on_bid(auction, bid, now_ms)

            monkeypatch.setattr(Auction, "on_bid", kill_bidder)
        else:
            for node in others:
                world.kill(node)
        with trio.fail_after(20):
            assert (await say(here, "a")).worker == avoided
        assert avoided in avoided_nodes(here)


@pytest.mark.parametrize("others_fate", ["die", "are avoided"])
async def test_an_avoided_worker_is_no_standby_for_a_healthy_one(others_fate: str, autojump_clock: MockClock) -> None:
    """The healthy worker has free slots, so it does not answer the standby's auction with BUSY."""
    async with open_router(models=[replace(MODEL, kind="server", name="big")]) as (here, world):
        healthy, avoided, *others = (node.party.me for node in world.nodes.values())
        avoid(here, avoided)
        for node in others:
            world.kill(node) if others_fate == "die" else avoid(here, node)
        assert (await say(here, "a", to="big")).worker == healthy
        await trio.sleep(10)
        contracts = await world.service.party.ledger.contracts(world.service.party.me)
        assert {contract.worker for contract in contracts} == {healthy}


@pytest.mark.parametrize("others_fate", ["die", "are avoided"])
async def test_a_standby_that_cannot_be_bought_does_not_delay_a_failover(
    others_fate: str, autojump_clock: MockClock
) -> None:
    async with open_router(models=[replace(MODEL, kind="server", name="big")]) as (here, world):
        first, avoided, *others = (node.party.me for node in world.nodes.values())
        avoid(here, avoided)
        for node in others:
            world.kill(node) if others_fate == "die" else avoid(here, node)
        assert (await say(here, "a", to="big")).worker == first
        await trio.sleep(2)
        world.kill(first)
        with trio.fail_after(20):
            assert (await say(here, "a", to="big")).worker != first


async def test_a_standby_that_cannot_be_bought_does_not_delay_a_chats_next_turn(autojump_clock: MockClock) -> None:
    """A later turn waits for the worker that has cached the chat, but not after that worker has died."""
    durations_s = []
    for is_later_turn in (False, True):
        async with open_router(models=[replace(MODEL, kind="server", name="big")]) as (here, world):
            first, *others = (node.party.me for node in world.nodes.values())
            for node in others:
                avoid(here, node)
            turns = (Turn("user", "a"), Turn("assistant", (await say(here, "a", to="big")).text))
            await trio.sleep(2)
            world.kill(first)
            start_time = trio.current_time()
            task = InferTask(prompts=("And?",), turns=turns if is_later_turn else (), num_predict=5)
            assert (await here.answer(InferenceRequest("big", task), ResponseStream(print))).worker != first
            durations_s.append(trio.current_time() - start_time)
    assert durations_s[1] < durations_s[0] + CACHED_WORKER_WAIT_S / 2


@pytest.mark.parametrize("chain_latency_s", [0, 0.3, 1, 2])
@pytest.mark.parametrize("death_after_s", [0, 0.1, 2, 45])
async def test_a_failover_never_competes_with_a_standbys_auction_for_funds(
    chain_latency_s: float, death_after_s: float, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each auction reserves the whole budget, and the buyer's funds cover only one auction at a time."""
    reserved_amounts = list[int]()

    async def fill_purse_slowly(*args: Any, **options: Any) -> str:
        reserved_amounts.append(options["balance"])
        await trio.sleep(chain_latency_s)
        return await fill_purse(*args, **options)

    monkeypatch.setattr(funds, "fill_purse", fill_purse_slowly)
    async with open_router(int(0.6 * BALANCE), [replace(MODEL, kind="server", name="big")]) as (here, world):
        first, *others = (node.party.me for node in world.nodes.values())
        for node in others:
            avoid(here, node)
        assert (await say(here, "a", to="big")).worker == first
        await trio.sleep(death_after_s)
        world.kill(first)
        with trio.fail_after(20):
            assert (await say(here, "a", to="big")).worker != first
        assert max(reserved_amounts) < BALANCE


async def test_an_avoided_worker_gets_no_request_that_a_healthy_one_can_take_later(autojump_clock: MockClock) -> None:
    async with open_router() as (here, world):
        healthy, *others = (node.party.me for node in world.nodes.values())
        for node in others:
            avoid(here, node)
        await say(here, "a")
        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(say, here, LONG)
        assert workers(here) == [healthy]


async def test_a_node_that_the_auctions_ignore_is_used_when_no_other_is_left(autojump_clock: MockClock) -> None:
    async with open_router() as (here, world):
        for node in world.nodes.values():
            world.service.sales.ignored.ignore(node.party.me, world.service.party.wire.clock.monotonic_ms())
        assert (await say(here, "a")).text


async def test_a_failed_worker_loses_its_place_as_the_fastest(autojump_clock: MockClock) -> None:
    async with open_router() as (here, _):
        fastest = (await here.market.find("sim:fastest")).sellers.first[0]
        avoid(here, fastest)
        assert (await say(here, "a", to="sim:fastest")).worker != fastest


async def test_a_failed_worker_is_avoided_only_for_the_cooldown(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise ExecutionFailed("the model server broke off")

    async with open_router() as (here, world):
        await say(here, "a")
        await trio.sleep(5)
        _, second = workers(here)  # nobody has asked it yet
        monkeypatch.setattr(world.computes[second].models, "session", fail)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(say, here, LONG)
            assert (await say(here, "b")).worker != second
        assert avoided_nodes(here) == {second}
        await trio.sleep(FAILED_WORKER_COOLDOWN_S)
        assert not avoided_nodes(here)


async def test_a_worker_that_stalls_mid_response_is_avoided_for_longer(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    stalled_workers = list[NodeId]()
    ask = Conversation.ask

    async def stall_once(
        conversation: Conversation,
        task: InferTask,
        on_text: TextCallback,
        on_logprobs: LogprobsCallback,
        **callbacks: Any,
    ) -> MeteredResponse:
        if stalled_workers:
            return await ask(conversation, task, on_text, on_logprobs, **callbacks)
        stalled_workers.append(conversation.contract.worker)
        on_text("Good")
        return await trio.sleep_forever()

    monkeypatch.setattr(Conversation, "ask", stall_once)
    async with open_router() as (here, _):
        assert (await say(here, "a")).worker not in stalled_workers
        await trio.sleep(FAILED_WORKER_COOLDOWN_S)
        assert avoided_nodes(here) == set(stalled_workers)


async def test_a_worker_that_never_answers_is_avoided_for_longer(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The conversation times out before the router's own limit for the first token."""
    silent_workers = list[NodeId]()
    send = Conversation._send

    async def lose_first_prompt(conversation: Conversation, stream: Any, message: Any) -> None:
        if silent_workers or not isinstance(message, Prompt):
            return await send(conversation, stream, message)
        silent_workers.append(conversation.contract.worker)

    monkeypatch.setattr(Conversation, "_send", lose_first_prompt)
    async with open_router() as (here, _):
        assert (await say(here, "a")).worker not in silent_workers
        await trio.sleep(FAILED_WORKER_COOLDOWN_S)
        assert avoided_nodes(here) == set(silent_workers)


@pytest.mark.parametrize(("busy_s", "waits"), [(10, True), (1_000, False)])
async def test_an_avoided_worker_wins_only_after_a_wait_for_busy_ones(
    busy_s: float, waits: bool, autojump_clock: MockClock
) -> None:
    async with open_router() as (here, world):
        avoided, *others = world.nodes.values()
        avoid(here, avoided.party.me)
        free_at = trio.current_time() + busy_s
        decline = Decline(Reason.BUSY, "the model is busy with other chats")
        for node in others:
            node.leaser.sharing_obstacle = lambda pool: decline if trio.current_time() < free_at else None
        with trio.fail_after(40):
            assert ((await say(here, "a")).worker != avoided.party.me) == waits


async def test_old_contracts_that_have_ended_do_not_count_as_failures(autojump_clock: MockClock) -> None:
    async with open_router() as (here, world), trio.open_nursery() as nursery:
        for _ in range(5):
            nursery.start_soon(say, here, LONG)
        await trio.sleep(2 * IDLE_RESERVATION_S)
        *others, last = workers(here)
        assert len(others) == 4
        for node in world.nodes.values():
            assert node.party.me == last or node.leaser.take(JobId(b"of somebody else"), "train", b"")
        response_stream = ResponseStream(print)
        response_stream.take("Good")  # by a worker that was replaced
        response = await here.answer(InferenceRequest("sim", InferTask(prompts=("a",), num_predict=9)), response_stream)
        assert response.worker == last
        assert not avoided_nodes(here)


async def test_a_worker_that_dies_in_mid_answer_is_replaced(autojump_clock: MockClock) -> None:
    async with open_router() as (here, world):
        first = await say(here, "a")
        pieces = list[str]()

        async def kill() -> None:
            await trio.sleep(0.5)  # ten words
            assert 2 < len(pieces) < 40
            world.kill(first.worker)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(kill)
            response = await say(here, LONG, pieces, tokens=40)
        assert response.worker != first.worker
        assert response.text == "".join(pieces)
        assert response.prompt_tokens > len(LONG) + 9, "the next one reads what came"


async def test_a_response_keeps_its_token_limit_across_a_failover(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(growing, "PIECE_INTERVAL_S", 0.5)  # ten words travel together
    async with open_router() as (here, world):
        first = await say(here, "a")
        pieces = list[str]()

        async def kill() -> None:
            await trio.sleep(1.3)
            world.kill(first.worker)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(kill)
            response = await say(here, LONG, pieces, tokens=40)
        assert response.worker != first.worker
        assert len(response.text.split()) <= 40


async def test_a_full_network_gives_status_503(autojump_clock: MockClock) -> None:
    async with open_router() as (here, world):
        for node in world.nodes.values():
            assert node.leaser.take(JobId(b"of somebody else"), "train", b"")
        with pytest.raises(NodesBusy, match=r"^every node that can serve sim is unavailable: ") as caught:
            await say(here, "a")
        assert status_of(caught.value) == 503


@pytest.mark.parametrize("lies", ["answers", "scores"])
async def test_a_worker_that_serves_another_model_is_dropped(
    lies: str, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The cheat is dropped whether it writes false responses or rejects those of others."""
    monkeypatch.setattr(router_module, "SPOT_CHECK_ONE_IN", 1)
    async with open_router() as (here, world):
        await say(here, "a")
        await trio.sleep(5)
        first, second = workers(here)
        cheat, honest = (first, second) if lies == "answers" else (second, first)
        monkeypatch.setattr(world.computes[cheat].models, "session", Pretending().session)
        assert (await say(here, "b")).worker == first
        await trio.sleep(60)
        for prompt in "cdefgh":
            await say(here, prompt)
        assert honest in workers(here) and cheat not in workers(here)


async def test_a_worker_that_cannot_score_a_response_keeps_serving(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(router_module, "SPOT_CHECK_ONE_IN", 1)
    scoring_calls = list[Conversation]()

    async def refuse(conversation: Conversation, *_: object) -> str:
        scoring_calls.append(conversation)
        raise LocalError("leaves no answer that a server can judge", field="task.form")

    monkeypatch.setattr(Conversation, "judge", refuse)
    async with open_router() as (here, _):
        await say(here, "a")
        await trio.sleep(5)
        before = workers(here)
        await say(here, "b")
        await trio.sleep(1)
        assert scoring_calls and workers(here) == before

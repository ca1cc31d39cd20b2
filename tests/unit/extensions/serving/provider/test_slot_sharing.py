"""Chats and queued trainings on one simulated GPU, with real buyers, in virtual time."""

from __future__ import annotations

import itertools
from contextlib import suppress

import msgspec
import pytest
import trio

from cyxnode.extensions.serving.buyer.asking import find_model, inference_request
from cyxnode.extensions.serving.models.served import ServedModel
from cyxnode.protocol.errors import CyxError
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.limits.conversation import IDLE_RESERVATION_S, RESPONSE_GRACE_S
from cyxnode.protocol.pool_ids import model_pool
from cyxnode.scheduler.buyer.terms import terms_of
from support.serving.gaming_pc import QUESTION, chat, gaming_pc, training
from support.serving.model_registries import BACKEND

pytestmark = pytest.mark.slow


def change_offers(monkeypatch, changes):
    offer = ServedModel.offer
    monkeypatch.setattr(ServedModel, "offer", lambda model: msgspec.structs.replace(offer(model), **changes()))


@pytest.mark.parametrize("second_model", ["small", "large"])
async def test_chats_start_on_a_node_that_has_become_slow(tmp_path, autojump_clock, monkeypatch, second_model):
    monkeypatch.setattr(BACKEND, "_pace", 20.0)
    async with gaming_pc(tmp_path) as (machine, card, ada, bob), chat(bob, card, "small"):
        change_offers(monkeypatch, lambda: {"at_once": 8})
        async with chat(ada, card, second_model) as second:
            assert len(machine.node.leaser.active_leases) == 2
            assert (await second.ask(QUESTION)).text


async def test_a_bid_holds_while_the_price_changes(tmp_path, autojump_clock, monkeypatch):
    async with gaming_pc(tmp_path) as (_, card, ada, _):
        prices = itertools.count(1_000)
        change_offers(monkeypatch, lambda: {"price": next(prices)})
        async with chat(ada, card, "small") as conversation:
            assert (await conversation.ask(QUESTION)).text


async def test_two_models_share_the_slot_and_give_it_to_a_training_at_once(tmp_path, autojump_clock):
    async with (
        gaming_pc(tmp_path) as (machine, card, ada, bob),
        chat(bob, card, "small") as first,
        chat(bob, card, "large") as second,
    ):
        for conversation in (first, second) * 2:
            assert (await conversation.ask(QUESTION)).text
        assert card.on_gpu == {"small": 2.0, "large": 8.0} and len(machine.node.leaser.active_leases) == 2
        with trio.fail_after(IDLE_RESERVATION_S - 3):
            await machine.submit(ada, training(5, memory_gb=10))
            await machine.until(lambda: machine.turns)
        assert not card.on_gpu
        await machine.until(lambda: machine.node.party.counts["claims_paid"] and not machine.node.worker.runs)
        assert (await second.ask(QUESTION)).text, "an idle conversation outlasts the training"


async def test_a_chat_runs_beside_a_training_or_learns_when_it_can(tmp_path, autojump_clock):
    async with gaming_pc(tmp_path) as (machine, card, ada, bob):
        first_job = await machine.submit(ada, training(120, memory_gb=5))
        await machine.submit(ada, training(120, memory_gb=10))
        last_job = await machine.submit(ada, training(200, memory_gb=1))
        async with chat(bob, card, "small") as conversation:
            assert (await conversation.ask(QUESTION)).text
            assert machine.turns == [first_job] and card.on_gpu == {"small": 2.0}
        wait_s = machine.node.sharing.obstacle(model_pool(card.ids["large"])).wait_s
        asked_s = trio.current_time()
        with pytest.raises(CyxError, match="a training is using the GPU, and the model does not fit beside it"):
            async with chat(bob, card, "large"):
                pass
        assert trio.current_time() - asked_s < 10
        await machine.until(lambda: last_job in machine.node.worker.runs)
        assert trio.current_time() - asked_s == pytest.approx(wait_s, abs=60)
        async with chat(bob, card, "large") as conversation:
            assert (await conversation.ask(QUESTION)).text and card.on_gpu["large"] == 8.0


@pytest.mark.parametrize(("token_s", "max_wait_s"), [(0.1, 15), (100.0, RESPONSE_GRACE_S + 15)])
async def test_endless_chats_do_not_starve_the_queue(tmp_path, autojump_clock, monkeypatch, token_s, max_wait_s):
    async def keep_asking(conversation):
        with suppress(CyxError):
            while True:
                await conversation.ask(InferTask(prompts=("a",), num_predict=20))

    async with gaming_pc(tmp_path) as (machine, card, ada, bob), chat(bob, card, "large") as conversation:
        monkeypatch.setattr(BACKEND, "_pace", token_s)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_asking, conversation)
            await trio.sleep(5)
            with trio.fail_after(max_wait_s) as timeout:
                await machine.submit(ada, training(5, memory_gb=10))
                await machine.until(lambda: machine.turns)
            assert timeout.deadline - trio.current_time() < 15, "a response in progress gets its time"
        assert await machine.finish() == 1


async def test_a_batch_of_completions_with_a_wait_outlasts_a_training(tmp_path, autojump_clock):
    async with gaming_pc(tmp_path) as (machine, _, ada, bob):
        await machine.submit(ada, training(100, memory_gb=10))
        request = inference_request(await find_model(bob.service, "large"), QUESTION, terms_of({"wait": "10m"}))
        submitted_s = trio.current_time()
        with bob.service.running(trio.Path(tmp_path, "result").write_bytes) as run:
            await run.run(await bob.service.priced(request))
        assert await machine.finish() == 2 and trio.current_time() - submitted_s > 90

"""Chats and queued trainings on one simulated GPU, with real buyers, in virtual time."""

from __future__ import annotations

import itertools
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from unittest.mock import patch

import msgspec
import pytest
import trio

from cyxnode.executor.compute import NodeCompute
from cyxnode.executor.slot_set import SlotSet
from cyxnode.extensions.serving.buyer.asking import find_model, inference_request
from cyxnode.extensions.serving.conversations.converse import converse
from cyxnode.extensions.serving.models.served import ServedModel
from cyxnode.extensions.serving.provider.serving import RegistryOnSlot
from cyxnode.node.desktop import Devices
from cyxnode.protocol.errors import CyxError
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.limits.conversation import IDLE_RESERVATION_S, RESPONSE_GRACE_S
from cyxnode.protocol.pool_ids import model_pool
from cyxnode.scheduler.buyer.terms import terms_of
from cyxnode.scheduler.node import open_node
from cyxnode.simulation.world import world
from support.market.node_world import sample_request
from support.market.queue_world import shared_machine
from support.market.talkers_world import CONVERSATION_REQUEST
from support.serving.model_registries import BACKEND
from support.serving.shared_gpu import shared_gpu

pytestmark = pytest.mark.slow
STEPS_PER_S = 20
QUESTION = InferTask(prompts=("a",), num_predict=2)


class CardSlots:
    """Runs a simulated machine's jobs with their announced memory on the card."""

    def __init__(self, compute, card):
        self._compute = compute
        self._card = card

    def __getattr__(self, name):
        return getattr(self._compute, name)

    @property
    def slots(self):
        return (replace(self._card.capacity.slot(), fingerprint=self._compute.slots[0].fingerprint),)

    @asynccontextmanager
    async def work(self, order):
        size = self._card.slot.demand().memory_mb * 10**6
        async with self._card.work_session(size), self._compute.work(order) as session:
            yield session


@asynccontextmanager
async def gaming_pc(folder):
    async with shared_gpu(folder, small=2, large=8) as card:

        def open_serving_node(ports, compute, settings, kind_hosts):
            node_compute = NodeCompute(CardSlots(compute, card), card.registry)
            return open_node(ports, node_compute, settings, card.registry, kind_hosts=kind_hosts)

        with patch.object(world, "open_node", open_serving_node):
            async with shared_machine() as machine:
                Devices(SlotSet(), (), RegistryOnSlot(card.registry, card.slot)).share_with(machine.node)
                yield machine, card, await machine.buyer("ada"), await machine.buyer("bob")


def training(seconds, memory_gb):
    request = sample_request(seconds * STEPS_PER_S)
    return replace(request, size=replace(request.size, memory_mb=1_000 * memory_gb))


def chat(buyer, card, name):
    order = msgspec.structs.replace(CONVERSATION_REQUEST.order, model=card.ids[name])
    return converse(buyer.service, replace(CONVERSATION_REQUEST, order=order, model=name))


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

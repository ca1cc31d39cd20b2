"""An evaluation's place in a provider's queue, among real trainings and chats, in virtual time."""

from __future__ import annotations

import pytest
import trio

from cyxnode.extensions.serving.buyer.evaluation.places import Places, open_places
from cyxnode.node.owner.eviction import evict_by_prefix
from cyxnode.protocol.limits.conversation import TURN_KEPT_S, TURN_POLL_S
from cyxnode.protocol.messages.queue import QueueList, TurnRequest
from cyxnode.protocol.units import base58
from cyxnode.scheduler.buyer.log.blocker import BlockerCause
from cyxnode.scheduler.wire.protocols import TURN
from cyxnode.scheduler.worker.queue import model_turns
from support.serving.gaming_pc import QUESTION, chat, gaming_pc, training

pytestmark = pytest.mark.slow


async def take(places: Places, machine):
    await places.take(machine.provider.node_id, "mia")
    return places.by_node[machine.provider.node_id]


async def test_it_waits_for_earlier_jobs_and_later_ones_wait_for_it(tmp_path, autojump_clock):
    async with gaming_pc(tmp_path) as (machine, card, ada, bob):
        earlier_jobs = [await machine.submit(ada, training(30, memory_gb=10)) for _ in range(2)]
        async with open_places(ada.service.party) as places:
            place = await take(places, machine)
            await machine.submit(ada, training(5, memory_gb=10))
            entries = await machine.ask(bob)
            assert [(entry.kind, entry.position) for entry in entries] == [
                ("train", 0), ("train", 1), ("eval", 2), ("train", 3)
            ]  # fmt: skip
            assert place.blocker.cause is BlockerCause.QUEUED and ", on mia" in place.blocker.detail
            await machine.until(lambda: place.has_turn)
            await trio.sleep(200)
            for buyer in ada, bob:
                async with chat(buyer, card, "large") as conversation:
                    assert (await conversation.ask(QUESTION)).text
            assert machine.turns == earlier_jobs
        with trio.fail_after(10):
            await machine.until(lambda: len(machine.turns) == 3)


async def test_a_turn_ends_only_for_a_waiting_job_and_a_pause_does_not_count(tmp_path, autojump_clock, monkeypatch):
    monkeypatch.setattr(model_turns, "TURN_MAX_S", 60)
    async with gaming_pc(tmp_path) as (machine, _, ada, bob), open_places(bob.service.party) as places:
        place = await take(places, machine)
        await machine.submit(ada, training(20, memory_gb=10))
        machine.pause()
        await trio.sleep(100)
        assert place.blocker.cause is BlockerCause.PAUSED
        machine.resume()
        await trio.sleep(30)
        assert place.has_turn and not machine.turns
        await trio.sleep(40)
        assert machine.turns and not place.has_turn
        await machine.until(lambda: place.has_turn)
        await trio.sleep(100)
        assert place.has_turn


async def test_a_silent_or_evicted_evaluation_frees_the_node(tmp_path, autojump_clock):
    async with gaming_pc(tmp_path) as (machine, _, ada, bob):
        await bob.service.party.wire.ask(machine.provider.node_id, TURN, TurnRequest(nonce=bytes(32)), QueueList)
        async with open_places(bob.service.party) as places:
            place = await take(places, machine)
            assert not place.has_turn
            await trio.sleep(TURN_KEPT_S + 2 * TURN_POLL_S)
            await machine.submit(ada, training(5, memory_gb=10))
            assert place.has_turn and not machine.turns
            assert evict_by_prefix(machine.node, base58(places.queue_id)[:10]).has_begun
            await machine.until(lambda: machine.turns and place.error)
            assert "mia has ended the evaluation" in str(place.error)

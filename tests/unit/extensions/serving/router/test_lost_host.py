"""What requests get when the only node that can serve an adapter stands still or goes off."""

from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from itertools import repeat

import pytest
import trio

from cyxnode.client import limits
from cyxnode.extensions.serving.buyer.chat.adapter_folder import read_adapter
from cyxnode.extensions.serving.conversations.buyer import Conversation
from cyxnode.extensions.serving.router.hosts import Hosts
from cyxnode.extensions.serving.router.providers import ModelProviders
from cyxnode.extensions.serving.router.response_stream import ResponseStream
from cyxnode.extensions.serving.router.router import Router, open_router
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.errors import LocalError, TransientError
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.messages.hosting import HostRequest, HostStatus
from cyxnode.scheduler.buyer.auction.sellers import ANYBODY, Sellers
from cyxnode.scheduler.buyer.terms import JobTerms
from cyxnode.scheduler.wire.protocols import HOSTING
from cyxnode.simulation.world.suspension import suspended
from support.market.talkers_world import Talkers, talkers
from support.serving.scripted_hosts import ScriptedHost, save_adapter, scripted_hosts

pytestmark = pytest.mark.slow
REFUSAL = HostStatus(state="refused", reason="the node does not have the base model")


@dataclass
class Chat:
    network: Talkers
    router: Router
    providers: ModelProviders
    host: ScriptedHost
    others: list[ScriptedHost]

    async def ask(self, sellers=ANYBODY):
        task = InferTask(prompts=("Hi",), num_predict=9)
        return await self.router.answer(replace(self.providers, sellers=sellers), task, ResponseStream(print))

    async def suspend_host(self, duration_s):
        self.network.world.network.stall(self.host.id, duration_s)
        with suspended(self.host.node.party.nursery.parent_task):
            await trio.sleep(duration_s)


@asynccontextmanager
async def started_chat(folder, nodes):
    """Yield a chat that has had one response from its host. The other nodes refuse the model."""
    async with talkers(nodes=nodes) as network, open_router(network.service, JobTerms()) as router:
        host, *others = scripted_hosts(network)
        for other in others:
            other.probe = REFUSAL
        model = replace(read_adapter(save_adapter(folder), "mine"), trainer=host.id)
        chat = Chat(network, router, await router.providers_of(model, ANYBODY), host, others)
        assert (await chat.ask()).worker == host.id
        yield chat


def interrupt_next_response(monkeypatch, interruption, error=None):
    """Call `interruption` after the first token. The response then raises `error`, or stalls."""
    ask = Conversation.ask

    async def interrupted(conversation, task, on_text, *arguments, **callbacks):
        monkeypatch.setattr(Conversation, "ask", ask)
        on_text("Good")
        interruption()
        if error is not None:
            raise error
        await trio.sleep_forever()

    monkeypatch.setattr(Conversation, "ask", interrupted)


@pytest.mark.parametrize(("nodes", "is_named"), [(1, False), (2, False), (2, True)])
@pytest.mark.parametrize("duration_s", [35, 50])
async def test_a_host_that_has_stood_still_continues(
    autojump_clock, tmp_path, monkeypatch, nodes, is_named, duration_s
):
    async with started_chat(tmp_path, nodes) as chat, trio.open_nursery() as nursery:
        interrupt_next_response(monkeypatch, lambda: nursery.start_soon(chat.suspend_host, duration_s))
        answer = await chat.ask(Sellers(only=frozenset({chat.host.id})) if is_named else ANYBODY)
        assert answer.worker == chat.host.id and answer.text.startswith("Good")


async def test_nodes_that_refuse_late_do_not_use_up_the_hosts_attempt(autojump_clock, tmp_path, monkeypatch):
    async with started_chat(tmp_path, 1 + limits.HOSTS_TRIED_MAX) as chat:
        for other in chat.others:
            other.probe = HostStatus(state="available")
            other.steps = repeat(REFUSAL)
        interrupt_next_response(monkeypatch, lambda: None)
        assert (await chat.ask()).worker == chat.host.id
        assert all(other.starts for other in chat.others)


@pytest.mark.parametrize("nodes", [1, 2])
@pytest.mark.parametrize("moment", ["between responses", "in a stall", "with an error"])
async def test_errors_are_temporary_until_the_host_is_back(autojump_clock, tmp_path, monkeypatch, nodes, moment):
    async with started_chat(tmp_path, nodes) as chat:
        if moment == "between responses":
            chat.network.kill(chat.host.id)
            await trio.sleep(40)
        else:
            error = TransientError("the connection broke") if moment == "with an error" else None
            interrupt_next_response(monkeypatch, lambda: chat.network.kill(chat.host.id), error)

        async def ask_in_vain():
            with pytest.raises(TransientError, match=r"does not answer|no provider is online"):
                await chat.ask()

        await ask_in_vain()
        await ask_in_vain()
        if chat.others:
            started_at = trio.current_time()
            async with trio.open_nursery() as nursery:
                for _ in range(6):
                    nursery.start_soon(ask_in_vain)
            assert trio.current_time() < started_at + limits.HOST_ANSWER_S, "the lost host was waited for again"

        await chat.network.world.nursery.start(partial(chat.network.add, serves_models=True), "node0")
        chat.host.node = chat.network.nodes["node0"]
        chat.host.node.party.wire.serve(HOSTING, HostRequest, chat.host.answer)
        await trio.sleep(15)
        assert (await chat.ask()).worker == chat.host.id


async def test_other_nodes_neither_wait_for_a_lost_host_nor_hide_behind_it(autojump_clock, tmp_path):
    async with started_chat(tmp_path, 2) as chat:
        (other,) = chat.others
        chat.network.kill(chat.host.id)
        await trio.sleep(40)
        with pytest.raises(LocalError, match="does not have the base model"):
            await chat.ask(Sellers(only=frozenset({other.id})))

        other.probe = HostStatus(state="available")
        started_at = trio.current_time()
        assert (await chat.ask()).worker == other.id
        assert trio.current_time() < started_at + limits.HOST_ANSWER_S


async def test_the_refusal_of_a_host_that_is_back_is_final(autojump_clock, tmp_path, monkeypatch):
    async with started_chat(tmp_path, 2) as chat:
        async with trio.open_nursery() as nursery:
            interrupt_next_response(monkeypatch, lambda: nursery.start_soon(chat.suspend_host, 120))
            with pytest.raises(TransientError, match="does not answer"):
                await chat.ask()
        chat.host.steps = repeat(REFUSAL)
        await trio.sleep(15)
        with pytest.raises(LocalError, match="does not have the base model"):
            await chat.ask()


async def test_a_healthy_host_stays_although_another_router_has_used_another_node(autojump_clock, tmp_path):
    async with started_chat(tmp_path, 3) as chat:
        used, unused = chat.others
        used.probe = unused.probe = HostStatus(state="available")
        model = replace(chat.providers.hosted, trainer=None)
        await Hosts(chat.network.service).prepare(model, Sellers(only=frozenset({used.id})))
        used.steps = repeat(REFUSAL)
        chat.router.hosts.forget(model)
        assert list((await chat.router.hosts.prepare(model, ANYBODY)).nodes) == [chat.host.id]
        assert not unused.requests


@pytest.mark.parametrize("nodes", [2, 3])
async def test_neither_a_lost_host_nor_a_refusal_hides_what_the_buyer_can_mend(autojump_clock, tmp_path, nodes):
    async with started_chat(tmp_path, nodes) as chat:
        chat.others[0].probe = HostStatus(state="available", total_bytes=9)
        chat.network.kill(chat.host.id)
        await trio.sleep(40)
        model = replace(chat.providers.hosted, base_paths={cid_of(b"weights"): tmp_path / "moved.safetensors"})
        with pytest.raises(LocalError, match=r"moved\.safetensors"):
            await chat.router.hosts.prepare(model, ANYBODY)

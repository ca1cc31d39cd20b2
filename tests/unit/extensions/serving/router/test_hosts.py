"""Which node gets an adapter, and how long the buyer waits for it."""

from contextlib import asynccontextmanager
from dataclasses import replace
from itertools import repeat

import pytest
import trio
from msgspec import structs

from cyxnode.client import limits
from cyxnode.extensions.serving.buyer.chat.adapter_folder import read_adapter
from cyxnode.extensions.serving.conversations.busy import NodesBusy
from cyxnode.extensions.serving.router.hosts import Hosts
from cyxnode.extensions.serving.router.response_stream import ResponseStream
from cyxnode.extensions.serving.router.router import open_router
from cyxnode.protocol.errors import LocalError, TransientError
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.messages.hosting import HostStatus, adapter_job, config_proof
from cyxnode.protocol.messages.trade import Decline, Reason
from cyxnode.scheduler.buyer.auction.sellers import ANYBODY, Sellers
from cyxnode.scheduler.buyer.terms import JobTerms
from support.market.talkers_world import talkers
from support.serving.scripted_hosts import run_threads_inline, save_adapter, scripted_hosts

pytestmark = pytest.mark.slow


@asynccontextmanager
async def network(folder, nodes=3):
    (save_adapter(folder) / "chat_template.jinja").write_text("secret")
    async with talkers(nodes=nodes) as world:
        hosts = Hosts(world.service)
        yield hosts, await hosts.store(read_adapter(folder, "mine")), scripted_hosts(world)


async def test_only_the_chosen_node_gets_the_adapter_and_is_chosen_again(autojump_clock, tmp_path):
    async with network(tmp_path) as (hosts, model, (first, cached, last)):
        cached.probe = HostStatus(state="available", done_bytes=9, total_bytes=9)
        assert list((await hosts.prepare(model, ANYBODY)).nodes) == [cached.id]
        grants = hosts.service.purchases.records.data._grants
        upload = adapter_job(cached.id, model.source.adapter.weights)
        assert {job: allowed for (_, job), (allowed, _) in grants.items()} == {upload: {cached.id}}
        assert cached.starts[0].model.adapter.chat_template == "secret"
        assert list((await Hosts(hosts.service).prepare(replace(model, trainer=last.id), ANYBODY)).nodes) == [cached.id]
        for other in (first, last):
            assert [(request.start, request.model.adapter.chat_template) for request in other.requests] == [(False, "")]


async def test_a_provider_is_found_although_the_first_survey_shows_only_a_juror(autojump_clock, tmp_path, monkeypatch):
    async with network(tmp_path, 2) as (hosts, model, (juror, provider)):
        presence = hosts.service.presence
        await presence.exchange.survey()
        alive = type(presence).alive
        juror_offer = {juror.id: structs.replace(presence.alive()[juror.id], judge_only=True)}
        complete_at = trio.current_time() + 2

        def partly_known(view, *arguments):
            if view is not presence:
                return alive(view, *arguments)
            return juror_offer if trio.current_time() < complete_at else alive(view, *arguments) | juror_offer

        monkeypatch.setattr(type(presence), "alive", partly_known)
        assert list((await hosts.prepare(model, ANYBODY)).nodes) == [provider.id]


async def test_the_trainer_comes_first_unless_a_node_is_named(autojump_clock, tmp_path):
    async with network(tmp_path) as (hosts, model, (other, trainer, chosen_node)):
        model = replace(model, trainer=trainer.id)
        assert list((await hosts.prepare(model, ANYBODY)).nodes) == [trainer.id]
        assert not chosen_node.requests
        assert list((await hosts.prepare(model, Sellers(only=frozenset({chosen_node.id})))).nodes) == [chosen_node.id]
        assert not other.requests


async def test_a_refusal_leads_to_another_node_unless_the_training_was_limited(autojump_clock, tmp_path):
    async with network(tmp_path, 2) as (hosts, model, (trainer, other)):
        trainer.steps = repeat(HostStatus(state="refused", reason="no\x1b[2J llama.cpp", fix="install it"))
        model = replace(model, trainer=trainer.id)
        with pytest.raises(LocalError, match=r"cannot serve mine: no[^\x1b]* llama.cpp \(fix: install it\)"):
            await hosts.prepare(replace(model, only=frozenset({trainer.id})), ANYBODY)
        assert not other.requests
        assert list((await hosts.prepare(model, ANYBODY)).nodes) == [other.id]


async def test_loading_times_out_only_when_it_stands_still(autojump_clock, tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "HOST_STALLED_S", 10)
    async with network(tmp_path, 1) as (hosts, model, (host,)):
        host.steps = repeat(HostStatus(state="converting"))
        with pytest.raises(TransientError, match="has stalled"):
            await hosts.prepare(model, ANYBODY)
        host.steps = (HostStatus(state="downloading", done_bytes=poll // 10, total_bytes=10) for poll in range(100))
        updates = []
        started_at = trio.current_time()
        await hosts.prepare(model, ANYBODY, updates.append)
        assert trio.current_time() > started_at + 4 * limits.HOST_STALLED_S
        assert [update.done_bytes for update in updates] == list(range(10))
        assert updates[0].activity.endswith("downloads me/Tiny")


async def test_busy_nodes_are_tried_in_turn_and_the_earliest_end_is_reported(autojump_clock, tmp_path):
    async with network(tmp_path) as (hosts, model, nodes):
        for host, wait_s in zip(nodes, (600, 60, 900), strict=True):
            decline = Decline(Reason.BUSY, "a training is running", wait_s)
            host.node.leaser.sharing_obstacle = lambda pool, decline=decline: decline
        with pytest.raises(NodesBusy) as busy:
            async with open_router(hosts.service, JobTerms()) as router:
                task = InferTask(prompts=("Hi",), num_predict=9)
                await router.answer(await router.providers_of(model, ANYBODY), task, ResponseStream(print))
        assert busy.value.wait_s == 60 and all(host.starts for host in nodes)


async def test_a_gated_model_gets_the_proof_of_access(autojump_clock, tmp_path, monkeypatch):
    run_threads_inline(monkeypatch)
    monkeypatch.setattr("cyxnode.prepare.jobs.hub_index.read_config", lambda *source: repr(source).encode())
    async with network(tmp_path, 1) as (hosts, model, (host,)):
        host.steps = iter([HostStatus(state="gated"), HostStatus(state="loading")])
        await hosts.prepare(model, ANYBODY)
        proof = config_proof(b"('me/Tiny', 'main')", hosts.service.party.me)
        assert [request.access for request in host.starts] == [None, proof, proof]

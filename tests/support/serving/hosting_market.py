"""A node that serves hub models on demand, with the real converter, sandbox, llama.cpp and chain, and its buyers."""

from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import trio
from msgspec.structs import replace

from cyxnode.extensions.serving.conversations.converse import converse
from cyxnode.extensions.serving.models.kinds.llama import LlamaSource
from cyxnode.extensions.serving.models.registry import open_registry
from cyxnode.extensions.serving.provider.hosting.service import serve_on_demand
from cyxnode.extensions.serving.router.providers import ModelProviders, conversation_request
from cyxnode.node.hub import HttpHub
from cyxnode.node.hub_token import HubToken
from cyxnode.p2p.store.store import file_store
from cyxnode.protocol.inference import InferTask, Turn
from cyxnode.protocol.limits import hosting as limits
from cyxnode.protocol.messages.hosting import (
    PREPARING_STATES,
    HostRequest,
    HostStatus,
    HubModel,
    LoraAdapter,
    adapter_job,
)
from cyxnode.scheduler.buyer.auction.sellers import Sellers
from cyxnode.scheduler.data.hub import HubFetcher
from cyxnode.scheduler.node import open_node
from cyxnode.scheduler.wire.protocols import HOSTING
from cyxnode.simulation.plan import Plan
from cyxnode.simulation.world.world import BALANCE, STAKE, open_world
from support.harness.patience import HANG_S, until
from support.market.data_world import LATER_MS
from support.market.node_world import MACHINE
from support.market.talkers_world import ModelCompute

BARE = HubModel(repository="org/tiny")


@dataclass
class Market:
    world: Any
    node: Any
    service: Any
    hub: Any
    folder: Path

    async def buyer(self, name="buyer", home=""):
        peer = self.world.new_peer(name, micro_cyx=BALANCE, home=home)
        await self.world.open_requester(peer, lambda update: None)
        await peer.service.funds.open_escrow()
        peer.service.party.wire.transport.learn(self.node.party.me, self.node.party.wire.transport.addresses())
        return peer.service

    async def adapter(self, buyer, weights=None, alpha=8, **fields):
        weights = weights or (self.hub.folder / "adapter/adapter_model.safetensors").read_bytes()
        data = buyer.purchases.records.data
        cid = await data.store.put(weights, until_ms=LATER_MS)
        data.grant(cid, {self.node.party.me}, job=adapter_job(self.node.party.me, cid), until_ms=LATER_MS)
        return replace(BARE, adapter=LoraAdapter(weights=cid, size=len(weights), alpha_micro=alpha * 10**6, **fields))

    async def ask(self, buyer, model, **fields):
        request = HostRequest(model=model, **fields)
        return (await buyer.party.wire.ask(self.node.party.me, HOSTING, request, HostStatus, within_s=HANG_S)).message

    async def prepare(self, buyer, model, **fields):
        with trio.fail_after(HANG_S):
            while True:
                status = await self.ask(buyer, model, start=True, **fields)
                if status.state not in PREPARING_STATES:
                    return status
                await trio.sleep(0.05)

    async def chat(self, buyer, offer, question, tokens=8):
        node = self.node.party.me
        buyer.providers.private_offers[node, offer.model] = offer
        providers = ModelProviders(offer.name, offer.model, {node: offer}, Sellers(only=frozenset({node})))
        async with converse(buyer, conversation_request(providers, 0)) as conversation:
            turn = question if isinstance(question, Turn) else Turn("user", question)
            return await conversation.ask(InferTask(prompts=("",), num_predict=tokens).with_dialogue((turn,)))

    async def expire(self):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(limits, "HOSTED_IDLE_S", 0)
            await until(lambda: all(hosted.failure for hosted in self.service.models.values()))

    def files_with(self, content):
        return [path for path in self.folder.iterdir() if content in path.read_bytes()]

    @property
    def has_weights(self):
        return bool(list(self.folder.glob("b*.link")))


@asynccontextmanager
async def market(hub, folder, mode="auto", *, members=True, memory=10**9, disk=10**9, token="", registries=()):
    async with open_world(Plan(seed=1, private=members)) as world:
        peer = world.new_peer("node", MACHINE, micro_cyx=STAKE)
        peer.store = file_store(folder, disk, peer.clock)
        ports = world.ports(peer)
        hubs = [HttpHub(hub.url, [hub.url], HubToken(token) if token else None)]
        async with (
            ports.transport.run(),
            open_registry(registries, {"gguf": LlamaSource()}, budget=memory) as registry,
            open_node(ports, _Compute(registry), peer.settings, registry) as node,
        ):
            node.data.hub = HubFetcher(hubs)
            yield Market(world, node, serve_on_demand(node, registry, hubs, mode, "auto", folder), hub, folder)


class _Compute(ModelCompute):
    @property
    def pools(self):
        return (bytes(32), *super().pools)

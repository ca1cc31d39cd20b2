"""Real inference nodes and one buyer, in virtual time."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

import trio

from cyxnode.executor.answers.compute import AnswerCompute
from cyxnode.protocol.language_model import ModelManifest
from cyxnode.protocol.messages.presence import ModelOffer
from cyxnode.protocol.ports.compute import Models
from cyxnode.protocol.units import NodeId
from cyxnode.scheduler.buyer.request import JobRequest
from cyxnode.scheduler.buyer.service import BuyerService
from cyxnode.scheduler.node import Node, open_node
from cyxnode.simulation.world.world import BALANCE, STAKE, Peer, World, open_world
from support.market.conversation_world import ORDER, serving
from support.market.fixed_slots import cpu_slot
from support.market.node_world import MACHINE, PLAN

CONVERSATION_REQUEST = JobRequest.of_flat(
    ORDER, {}, work_mflop=300_000, state_bytes=0, memory_mb=1, model="sim", weighed_tokens=4_000
)


class ModelCompute(AnswerCompute):
    """A node that serves models and trains nothing."""

    slots = (cpu_slot(1_000),)

    def __init__(self, models: Models) -> None:
        super().__init__(models)
        self.models = models

    @property
    def description(self) -> dict[str, str]:
        return {"memory_mb": "1000"}

    def offers(self) -> tuple[ModelOffer, ...]:
        return self.models.offers()


@dataclass
class Talkers:
    """A network whose nodes serve `models`, or by default one model named 'sim'."""

    world: World
    buyer: Peer
    models: tuple[ModelManifest, ...] = ()
    nodes: dict[str, Node] = field(default_factory=dict)
    peers: dict[str, Peer] = field(default_factory=dict)
    computes: dict[NodeId, ModelCompute] = field(default_factory=dict)
    scopes: dict[NodeId, trio.CancelScope] = field(default_factory=dict)
    serve: Callable[[str], Models] | None = None  # returns a node's models by its name, if nodes differ

    @property
    def service(self) -> BuyerService:
        assert self.buyer.service is not None
        return self.buyer.service

    async def add(self, name: str, *, serves_models: bool, task_status: Any = trio.TASK_STATUS_IGNORED) -> None:
        """Start a node, with the stored state of its previous process."""
        if name not in self.peers:
            self.peers[name] = self.world.new_peer(name, MACHINE, micro_cyx=STAKE)
        peer = self.peers[name]
        compute = ModelCompute(self.serve(name) if self.serve else serving(*self.models))
        self.computes[peer.node_id] = compute
        ports = self.world.ports(peer)
        with trio.CancelScope() as self.scopes[peer.node_id]:
            async with (
                ports.transport.run(),  # type: ignore[attr-defined]
                open_node(ports, compute, peer.settings, compute.models if serves_models else None) as self.nodes[name],
            ):
                task_status.started()
                await trio.sleep_forever()

    def kill(self, node: NodeId) -> str:
        """Stop a node abruptly, as in a power failure, and return its name."""
        self.scopes[node].cancel()
        self.world.network.kill(node)
        return next(name for name, peer in self.peers.items() if peer.node_id == node)

    async def gain(self, node: Node) -> int:
        purse = await node.party.ledger.purse(node.party.me)
        assert purse is not None and purse.at_risk == 0
        return purse.balance + purse.stake - STAKE


@asynccontextmanager
async def talkers(
    *models: ModelManifest,
    serves_models: bool = True,
    serve: Callable[[str], Models] | None = None,
    nodes: int = 5,
    min_jurors: int = 3,
    has_members: bool = False,
) -> AsyncIterator[Talkers]:
    async with open_world(replace(PLAN, private=has_members)) as world:
        world.min_jurors = min_jurors
        buyer = world.new_peer("buyer", micro_cyx=BALANCE)
        network = Talkers(world, buyer, models, serve=serve)
        for number in range(nodes):
            await world.nursery.start(partial(network.add, serves_models=serves_models), f"node{number}")
        await world.open_requester(buyer, lambda update: None)
        await trio.sleep(5)
        yield network

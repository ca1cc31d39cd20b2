"""Helpers that start and connect transports, in memory or over libp2p."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import trio

from cyxnode.p2p.memory.network import MemoryNetwork
from cyxnode.p2p.memory.transport import MemoryTransport
from cyxnode.p2p.peer_id import node_of_bytes, peer_id_bytes
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.ports.transport import GossipMessage, GossipValidator, GossipVerdict
from cyxnode.protocol.units import NodeId
from support.harness.patience import until

ECHO = "/cyx/1/echo"
SINK = "/cyx/1/sink"


def key(number: int) -> KeyPair:
    return KeyPair(number.to_bytes(32, "big"))


def accept(_message: GossipMessage) -> GossipVerdict:
    return GossipVerdict.ACCEPT


def hearing(into: list[GossipMessage], validator: GossipValidator = accept) -> GossipValidator:
    """Wrap a validator so that it appends accepted messages to `into`."""

    def validate_and_record(message: GossipMessage) -> GossipVerdict:
        verdict = validator(message)
        if verdict is GossipVerdict.ACCEPT:
            into.append(message)
        return verdict

    return validate_and_record


async def echo(_peer: NodeId, payload: bytes) -> bytes:
    return payload


class World:
    """Starts transports of one kind, each in a task of its own. `stop` ends one of them alone, cleanly."""

    def __init__(self, make: Callable[..., Any], nursery: trio.Nursery) -> None:
        self.make = make
        self._nursery = nursery
        self._running: list[Any] = []
        self._stops: dict[NodeId, tuple[trio.Event, trio.Event]] = {}

    async def start(self, number: int, port: int = 0, **options: Any) -> Any:
        return await self._nursery.start(self._run, self.make(key(number), port, **options))

    async def stop(self, transport: Any) -> None:
        stop, stopped = self._stops[transport.node_id]
        stop.set()
        await stopped.wait()

    async def stop_all(self) -> None:
        for stop, _ in self._stops.values():
            stop.set()
        for _, stopped in self._stops.values():
            await stopped.wait()

    @asynccontextmanager
    async def joined(
        self, nodes: list[Any], topic: str, validator: GossipValidator = accept
    ) -> AsyncIterator[list[list[GossipMessage]]]:
        """Subscribe the nodes, and wait until their peers know. Yield each node's list of received messages."""
        inboxes: list[list[GossipMessage]] = [[] for _ in nodes]

        node_ids = {node.node_id for node in nodes}
        async with AsyncExitStack() as stack:
            for node, into in zip(nodes, inboxes, strict=True):
                await stack.enter_async_context(node.subscribe(topic, hearing(into, validator)))
            await until(lambda: all(node_ids & one.connected() <= subscribers(one, topic) for one in self._running))
            yield inboxes

    async def _run(self, transport: Any, task_status: Any) -> None:
        stop, stopped = self._stops[transport.node_id] = trio.Event(), trio.Event()
        async with transport.run():
            self._running.append(transport)
            task_status.started(transport)
            await stop.wait()
            self._running.remove(transport)
        stopped.set()


def subscribers(transport: Any, topic: str) -> set[NodeId | None]:
    """Return the peers that the transport knows to subscribe to a topic. In memory, these are all connected peers."""
    if isinstance(transport, MemoryTransport):
        return set(transport.connected())
    return {node_of_bytes(peer.to_bytes()) for peer in transport._gossip._pubsub.peer_topics.get(topic, ())}


@asynccontextmanager
async def memory_world() -> AsyncIterator[World]:
    async with MemoryNetwork(random.Random(7)).run() as network, trio.open_nursery() as nursery:
        world = World(lambda pair, _port, **options: MemoryTransport(network, pair.node_id, **options), nursery)
        yield world
        await world.stop_all()


@asynccontextmanager
async def libp2p_world(*, fast: bool) -> AsyncIterator[World]:
    from cyxnode.p2p.transport import Libp2pTransport

    async with trio.open_nursery() as nursery:
        world = World(
            lambda pair, port, **options: Libp2pTransport(pair, port=port, fast_gossip=fast, **options), nursery
        )
        yield world
        await world.stop_all()


async def pair(world: World) -> tuple[Any, Any]:
    near = await world.start(1)
    far = await world.start(2)
    near.learn(far.node_id, far.addresses())
    return near, far


async def star(world: World, count: int) -> list[Any]:
    nodes = [await world.start(number) for number in range(1, count + 1)]
    for node in nodes[1:]:
        await node.connect(nodes[0].addresses()[0])
    await until(lambda: len(nodes[0].connected()) == count - 1)
    return nodes


def forwards(one: Any, other: Any, topic: str) -> bool:
    """Return whether `one` forwards a topic's messages to `other`. libp2p forwards only to mesh peers."""
    return isinstance(one, MemoryTransport) or peer_id_bytes(other.node_id) in {
        peer.to_bytes() for peer in one._gossip._router.mesh.get(topic, ())
    }

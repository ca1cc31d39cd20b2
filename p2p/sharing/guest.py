"""The guest side of a shared transport, for a process that uses another process's libp2p host."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import trio

from ...protocol.bounded_dict import BoundedDict
from ...protocol.errors import PeerUnreachable
from ...protocol.limits.shared import ADDRESSES_MAX, PEERS_KNOWN_MAX
from ...protocol.ports.transport import GossipMessage, GossipValidator, Stream
from ...protocol.units import NodeId, base58
from . import messages
from .channel import Channel, ChannelStream, connect
from .host import Jobs
from .messages import ForwardedGossip, HostCall, HostReply, Operation

REFRESH_S = 1.0


@dataclass(slots=True)
class Guest:
    """A client of the host at `path`. It caches addresses and peers, so that a new host can take over."""

    path: Path
    name: str
    identity: bytes
    jobs: Jobs
    own_addresses: tuple[str, ...] = ()
    peers: frozenset[NodeId] = frozenset()
    book: BoundedDict[NodeId, tuple[str, ...]] = field(default_factory=lambda: BoundedDict(PEERS_KNOWN_MAX))
    _unsent: set[NodeId] = field(default_factory=set)

    async def attach(self) -> Channel:
        """Register with the host, and return a channel that stays open while the host runs. Raises PeerUnreachable."""
        self._unsent = set(self.book)
        return (await self._open(messages.Attach(messages.VERSION, self.identity)))[0]

    async def refresh(self) -> None:
        """Poll the host's status until cancelled."""
        while True:
            await trio.sleep(REFRESH_S)
            with suppress(PeerUnreachable):
                await self._call(messages.Refresh())

    def addresses(self) -> tuple[str, ...]:
        return self.own_addresses

    def connected(self) -> frozenset[NodeId]:
        return self.peers

    def learn(self, node: NodeId, addresses: Sequence[str]) -> None:
        new_addresses = tuple(addresses[:ADDRESSES_MAX])
        if addresses and self.book.get(node) != new_addresses:
            self.book[node] = new_addresses
            self._unsent.add(node)

    async def connect(self, address: str) -> NodeId:
        node = NodeId(await self._call(messages.Connect(address)))
        self.book.setdefault(node, (address,))
        return node

    async def disconnect(self, node: NodeId) -> None:
        """Do nothing. Other programs may use the connection, so only the host closes it."""
        await trio.lowlevel.checkpoint()

    async def publish(self, topic: str, data: bytes) -> None:
        with suppress(PeerUnreachable):  # gossip may always be lost
            await self._call(messages.Publish(topic, data))

    async def request(self, node: NodeId, protocol: str, payload: bytes, *, timeout_s: float) -> bytes:
        with trio.move_on_after(timeout_s):
            return await self._call(messages.Request(node, protocol, payload, timeout_s))
        raise PeerUnreachable(f"{base58(node)} did not answer {protocol} within {timeout_s:g} s")

    async def open_stream(self, node: NodeId, protocol: str) -> Stream:
        return ChannelStream((await self._open(messages.OpenStream(node, protocol)))[0], node)

    async def listen(self, topic: str, validator: GossipValidator, joined: trio.Event) -> None:
        """Pass a topic's messages to `validator` until the host is gone, which raises PeerUnreachable."""
        with (await self._open(messages.Subscribe(topic)))[0] as channel:
            joined.set()
            while True:
                gossip = await channel.expect(ForwardedGossip)
                validator(GossipMessage(topic, gossip.author, gossip.forwarder, gossip.data))

    async def _call(self, operation: Operation) -> bytes:
        channel, value = await self._open(operation)
        channel.close()
        return value

    async def _open(self, operation: Operation) -> tuple[Channel, bytes]:
        channel = await connect(self.path)
        try:
            new_addresses = {bytes(node): self.book[node] for node in self._unsent if node in self.book}
            self._unsent = set()
            await channel.send(HostCall(self.name, frozenset(self.jobs()), new_addresses, operation))
            reply = await channel.expect(HostReply)
            self._note_status(reply)
            if reply.failure is not None:
                raise reply.failure.error()
        except BaseException:
            channel.close()
            raise
        return channel, reply.value

    def _note_status(self, reply: HostReply) -> None:
        self.own_addresses = reply.addresses
        self.peers = frozenset(map(NodeId, reply.connected))
        for node, addresses in reply.connected.items():
            if addresses:
                self.book[NodeId(node)] = addresses

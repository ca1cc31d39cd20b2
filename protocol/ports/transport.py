"""The interface for gossip, requests and streams between nodes, which are identified by their keys."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from enum import Enum
from typing import Protocol

from msgspec import Struct

from ..units import NodeId


class GossipVerdict(Enum):
    """A validator's decision: ACCEPT forwards a message, IGNORE drops it, and REJECT also penalises its forwarder."""

    ACCEPT = "accept"
    IGNORE = "ignore"
    REJECT = "reject"


class GossipMessage(Struct, frozen=True):
    """A message that `author` signed and `forwarder` sent to this node. A node does not receive its own messages."""

    topic: str
    author: NodeId
    forwarder: NodeId
    data: bytes


GossipValidator = Callable[[GossipMessage], GossipVerdict]
"""Handles a message and decides whether it is forwarded. It must not block. An exception counts as REJECT."""


class Stream(Protocol):
    """A framed, ordered, back-pressured stream of messages of at most FRAME_MAX_BYTES each.
    A broken one raises PeerUnreachable."""

    @property
    def peer(self) -> NodeId: ...
    async def send(self, frame: bytes) -> None: ...
    async def receive(self) -> bytes | None:
        """Return the next frame; None after the peer's clean end."""

    async def close(self) -> None:
        """End our side cleanly: the peer's `receive` returns None after the frames sent before."""

    async def reset(self) -> None:
        """Break the stream at once; never raises."""


RequestHandler = Callable[[NodeId, bytes], Awaitable[bytes]]
"""Answers one request. A raised Refusal travels back as its text; any other error as 'internal error'."""
StreamHandler = Callable[[Stream], Awaitable[None]]
"""Serves one inbound stream; the transport resets the stream when the handler raises."""


class Transport(Protocol):
    """A node's connection to the network. Peers are dialled on demand, and a failure raises PeerUnreachable."""

    def addresses(self) -> tuple[str, ...]:
        """Return the multiaddrs at which this node can be dialled. Each ends in /p2p/<peer id>."""

    def connected(self) -> frozenset[NodeId]: ...
    def learn(self, node: NodeId, addresses: Sequence[str]) -> None:
        """Remember where `node` can be dialled; hostile addresses are dropped, at most ADDRESSES_MAX are kept."""

    async def connect(self, address: str) -> NodeId:
        """Dial a multiaddr that ends in /p2p/<peer id>, and return that peer. Raises LocalError if it is invalid."""

    async def disconnect(self, node: NodeId) -> None: ...
    def subscribe(self, topic: str, validator: GossipValidator) -> AbstractAsyncContextManager[object]:
        """Subscribe to a topic while the context is open. Raises LocalError if it is already subscribed."""

    async def publish(self, topic: str, data: bytes) -> None:
        """Publish to a topic, with or without a subscription. Raises LocalError above GOSSIP_MESSAGE_MAX_BYTES."""

    def serve(self, protocol: str, handler: RequestHandler) -> None: ...
    async def request(self, node: NodeId, protocol: str, payload: bytes, *, timeout_s: float) -> bytes:
        """Send a request and return the response. Raises Refusal, or PeerUnreachable, which includes a timeout."""

    def serve_stream(self, protocol: str, handler: StreamHandler) -> None: ...
    async def open_stream(self, node: NodeId, protocol: str) -> Stream: ...

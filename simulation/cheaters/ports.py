"""Transport and ledger wrappers with which a cheater ignores, stalls, drops or observes messages."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from typing import Any

import trio

from ...protocol.contract.instructions import Instruction
from ...protocol.errors import ChainRejected, PeerUnreachable
from ...protocol.limits.verification import KEEPALIVE_INTERVAL_S
from ...protocol.ports.ledger import Ledger
from ...protocol.ports.transport import GossipMessage, GossipValidator, GossipVerdict, Stream, Transport
from ...protocol.units import NodeId


@dataclass(frozen=True, slots=True)
class Obstruction:
    """The protocols that a cheater obstructs, grouped by how it does so."""

    ignores: tuple[str, ...] = ()  # No handler is registered.
    stalls: tuple[str, ...] = ()  # Streams receive keepalives forever, and never a response.
    withholds: tuple[str, ...] = ()  # Streams from buyers are reset; all others are served.
    unsent: tuple[str, ...] = ()  # Outgoing requests are dropped.


@dataclass(slots=True)
class CheatingTransport:
    """A transport wrapper that applies an Obstruction and passes every gossip message to `on_gossip`."""

    inner: Transport
    obstruction: Obstruction
    buyers: frozenset[NodeId]
    on_gossip: Callable[[GossipMessage], None] = field(default=lambda message: None)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.inner, name)

    def serve(self, protocol: str, handler: Any) -> None:
        if protocol not in self.obstruction.ignores:
            self.inner.serve(protocol, handler)

    def serve_stream(self, protocol: str, handler: Any) -> None:
        async def obstructed(stream: Stream) -> None:
            while protocol in self.obstruction.stalls:
                await stream.send(b"")
                await trio.sleep(KEEPALIVE_INTERVAL_S)
            if protocol in self.obstruction.withholds and stream.peer in self.buyers:
                return await stream.reset()
            await handler(stream)

        if protocol not in self.obstruction.ignores:
            self.inner.serve_stream(protocol, obstructed)

    async def request(self, peer: NodeId, protocol: str, *arguments: Any, **options: Any) -> bytes:
        if protocol in self.obstruction.unsent:
            raise PeerUnreachable("the simulated cheater does not send this")
        return await self.inner.request(peer, protocol, *arguments, **options)

    def subscribe(self, topic: str, validator: GossipValidator) -> AbstractAsyncContextManager[Any]:
        def validate(message: GossipMessage) -> GossipVerdict:
            self.on_gossip(message)
            return validator(message)

        return self.inner.subscribe(topic, validate)


class FilteringLedger:
    """A ledger wrapper that refuses to submit certain types of instruction."""

    def __init__(self, inner: Ledger, blocked_instructions: tuple[type[Instruction], ...]) -> None:
        self._inner = inner
        self._blocked_instructions = blocked_instructions

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    async def submit(self, *instructions: Instruction) -> str:
        if any(isinstance(instruction, self._blocked_instructions) for instruction in instructions):
            raise ChainRejected("the simulated cheater does not send this")
        return await self._inner.submit(*instructions)

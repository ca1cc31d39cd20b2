"""A cheater's ports: they do not answer, answer endlessly, do not send, or listen for the cheater."""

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
    """What a cheater does with each protocol."""

    deaf_to: tuple[str, ...] = ()  # not served
    stalls: tuple[str, ...] = ()  # answered with keepalives for ever
    withholds: tuple[str, ...] = ()  # streams that are served to all but buyers
    unsent: tuple[str, ...] = ()  # requests that it never makes


@dataclass(slots=True)
class CheatingTransport:
    """`overhear` is told of all gossip."""

    inner: Transport
    obstruction: Obstruction
    buyers: frozenset[NodeId]
    overhear: Callable[[GossipMessage], None] = field(default=lambda message: None)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.inner, name)

    def serve(self, protocol: str, handler: Any) -> None:
        if protocol not in self.obstruction.deaf_to:
            self.inner.serve(protocol, handler)

    def serve_stream(self, protocol: str, handler: Any) -> None:
        async def obstructed(stream: Stream) -> None:
            while protocol in self.obstruction.stalls:
                await stream.send(b"")
                await trio.sleep(KEEPALIVE_INTERVAL_S)
            if protocol in self.obstruction.withholds and stream.peer in self.buyers:
                return await stream.reset()
            await handler(stream)

        if protocol not in self.obstruction.deaf_to:
            self.inner.serve_stream(protocol, obstructed)

    async def request(self, peer: NodeId, protocol: str, *arguments: Any, **options: Any) -> bytes:
        if protocol in self.obstruction.unsent:
            raise PeerUnreachable("the simulated cheater does not send this")
        return await self.inner.request(peer, protocol, *arguments, **options)

    def subscribe(self, topic: str, validator: GossipValidator) -> AbstractAsyncContextManager[Any]:
        def validate(message: GossipMessage) -> GossipVerdict:
            self.overhear(message)
            return validator(message)

        return self.inner.subscribe(topic, validate)


class MuteLedger:
    """Sends everything but some instructions."""

    def __init__(self, inner: Ledger, mute: tuple[type[Instruction], ...]) -> None:
        self._inner = inner
        self._mute = mute

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    async def submit(self, *wished: Instruction) -> str:
        if any(isinstance(one, self._mute) for one in wished):
            raise ChainRejected("the simulated cheater does not send this")
        return await self._inner.submit(*wished)

"""Signed messages over a transport: the one place where services seal, open, publish, ask and deliver.

A handler sees only opened envelopes of the kind that it asked for. A NotReady refusal means that the
asker is early: `deliver` and `ask` try again within their time limit, so that parties that are a hop apart in what they
have seen do not miss one another.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from hashlib import sha256
from typing import TypeVar

import msgspec
import structlog
import trio

from ...protocol.bounded_dict import BoundedDict
from ...protocol.envelope.envelope import Opener, Signed, open_any, open_as, seal
from ...protocol.envelope.gossip import bundles, check_gossip
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import NotReady, PeerUnreachable, Refusal, RemoteError
from ...protocol.limits.shared import (
    GOSSIP_RECORDS_KNOWN_MAX,
    REQUEST_TIMEOUT_S,
    RESPONSE_MAX_BYTES,
    SHUTDOWN_TIMEOUT_S,
)
from ...protocol.messages.fields import Message
from ...protocol.ports.machine import Clock
from ...protocol.ports.transport import GossipMessage, GossipVerdict, Stream, Transport
from ...protocol.units import NodeId, base58
from .supervision import contained

M = TypeVar("M", bound=msgspec.Struct)
RETRY_FIRST_S = 0.05
RETRY_LAST_S = 1.0
PEERS_PATIENCE_S = 1.0
"""A peer exchange that has failed after longer is not tried again; one over a connection that had just ended is."""

PEERS = "/cyx/1/peers"
DATA = "/cyx/1/data"

log = structlog.get_logger()


@dataclass(slots=True)
class Wire:
    """A transport with a key, bound to one network."""

    transport: Transport
    key: KeyPair
    genesis: bytes
    clock: Clock
    opener: Opener = open_any
    seek: Callable[[NodeId], Awaitable[None]] | None = None
    """Finds out where a node can be dialled; None for who knows nobody to ask."""
    _posted: dict[str, list[bytes]] = field(default_factory=dict)  # records that wait for others of their topic

    @property
    def me(self) -> NodeId:
        return self.key.node_id

    def seal(self, message: msgspec.Struct) -> bytes:
        """Our signed envelope around `message`."""
        return seal(self.key, self.genesis, message)

    async def publish(self, topic: str, message: msgspec.Struct) -> None:
        await self.post(topic, self.seal(message))

    async def post(self, topic: str, *records: bytes, window_s: float = 0.0) -> None:
        """Gossip envelopes of ours, together with whatever else is posted to the topic within `window_s`: 0 is the same
        turn of the scheduler. Returns when they are published; cancelled before, they are not."""
        waiting = self._posted.setdefault(topic, [])
        waiting += records
        try:
            # Others may come along: a message costs a step through every node, whatever it holds (docs/adr/0014).
            await trio.sleep(window_s)
        except trio.Cancelled:
            waiting[:] = [record for record in waiting if record not in records]
            raise
        # Who wakes first takes everything along; a record in a hurry, those that still wait. They are not its own, so
        # that whatever cancels it must not lose them.
        with trio.CancelScope(shield=True, deadline=trio.current_time() + SHUTDOWN_TIMEOUT_S):
            for bundle in bundles(self._posted.pop(topic, ())):
                await self.transport.publish(topic, bundle)

    def serve(
        self, protocol: str, kind: type[M], handler: Callable[[Signed[M]], Awaitable[msgspec.Struct | None]]
    ) -> None:
        """Answer requests that carry a `kind` signed by the peer that sends it."""

        async def answer(peer: NodeId, payload: bytes) -> bytes:
            signed = open_as(payload, self.genesis, kind)
            if signed.sender != peer:
                raise Refusal("the envelope is not signed by the peer that sent it", peer=peer)
            reply = await handler(signed)
            return b"" if reply is None else self.seal(reply)

        self.transport.serve(protocol, answer)

    async def deliver(self, node: NodeId, protocol: str, raw: bytes, *, within_s: float = REQUEST_TIMEOUT_S) -> bytes:
        """Hand an envelope to a peer, trying again while it is unreachable or not ready. Whoever cannot be reached the
        second time, when it was not a connection that had just ended, is looked for once."""
        deadline = trio.current_time() + within_s
        pause_s = RETRY_FIRST_S
        failures = 0
        while True:
            left = deadline - trio.current_time()
            try:
                return await self.transport.request(node, protocol, raw, timeout_s=max(0.05, left))
            except (Refusal, PeerUnreachable) as error:
                early = isinstance(error, PeerUnreachable | NotReady)
                if protocol == PEERS and deadline - trio.current_time() < within_s - PEERS_PATIENCE_S:
                    early = False  # nobody is waited for who may be gone: exchanges come again
                if not early or trio.current_time() + pause_s >= deadline:
                    raise
                failures += isinstance(error, PeerUnreachable)
                if failures == 2 and isinstance(error, PeerUnreachable) and protocol != PEERS:
                    with trio.move_on_at(deadline):
                        await self.find(node)
                else:
                    await trio.sleep(pause_s)
                pause_s = min(RETRY_LAST_S, 2 * pause_s)

    async def find(self, *nodes: NodeId) -> None:
        """Look for nodes that we shall have to talk to, at once."""
        if self.seek is not None:
            async with trio.open_nursery() as nursery:
                for node in nodes:
                    nursery.start_soon(self.seek, node)

    async def ask(
        self,
        node: NodeId,
        protocol: str,
        message: msgspec.Struct,
        kind: type[M],
        *,
        within_s: float = REQUEST_TIMEOUT_S,
    ) -> Signed[M]:
        """Send a message, and open the answer, which must be a `kind` signed by the peer."""
        answer = open_as(await self.deliver(node, protocol, self.seal(message), within_s=within_s), self.genesis, kind)
        if answer.sender != node:
            raise RemoteError("the response is signed by a different peer", peer=node)
        return answer

    async def receive(
        self, stream: Stream, kind: type[M], *, within_s: float, max_bytes: int = RESPONSE_MAX_BYTES
    ) -> Signed[M]:
        """The next message of a stream, which must be a `kind` signed by whoever is at its other end. Raises
        PeerUnreachable when none comes in time."""
        signed = open_as(await next_frame(stream, within_s), self.genesis, kind, max_bytes=max_bytes)
        if signed.sender != stream.peer:
            raise RemoteError("the message is signed by a different peer", peer=stream.peer)
        return signed

    def attend(
        self, topic: str, kinds: tuple[type[Message], ...], hear: Callable[[Signed[msgspec.Struct]], None]
    ) -> AbstractAsyncContextManager[object]:
        """Join a topic while the context is open; `hear` is called once with each message that the gossip rules accept.
        Nothing waits in a queue, and no task wakes."""
        known = BoundedDict[bytes, None](GOSSIP_RECORDS_KNOWN_MAX)

        def validate(message: GossipMessage) -> GossipVerdict:
            now_ms = self.clock.unix_ms()
            verdict, records, reason = check_gossip(message.data, self.genesis, kinds, now_ms, self.opener)
            if reason:
                log.info("gossip dropped", topic=topic, peer=base58(message.forwarder), cause=reason)
            for signed in records:
                if (digest := sha256(signed.raw).digest()) not in known:
                    known[digest] = None
                    contained(hear, signed)
            return verdict

        return self.transport.subscribe(topic, validate)


async def next_frame(stream: Stream, within_s: float) -> bytes:
    """Raises PeerUnreachable when the peer ends the stream or says nothing for so long."""
    with trio.move_on_after(within_s):
        if (frame := await stream.receive()) is None:
            raise PeerUnreachable("the peer closed the stream early")
        return frame
    raise PeerUnreachable(f"read timeout: the peer sent nothing for {within_s:.0f} s")


async def send_frame(stream: Stream, frame: bytes, within_s: float) -> None:
    """Raises PeerUnreachable when the peer does not take it in time."""
    with trio.move_on_after(within_s):
        return await stream.send(frame)
    raise PeerUnreachable(f"write timeout: the peer read nothing for {within_s:.0f} s")

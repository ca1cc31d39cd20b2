"""Sends and receives signed messages for the buyer, the worker and the juror.

A transport moves only bytes. `Wire` signs each outgoing message with this node's key, and verifies each incoming one,
so a handler receives only verified envelopes of the type that it registered for. `publish` and `subscribe` use gossip,
while `ask` and `serve` talk to one peer.

A NotReady refusal means that a request came too early. `deliver` and `ask` retry it within their timeout, because two
peers may learn of the same event at slightly different times.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from typing import TypeVar

import msgspec
import structlog
import trio

from ...protocol.bounded_dict import BoundedDict
from ...protocol.envelope.envelope import Opener, Signed, open_any, open_as, seal
from ...protocol.envelope.gossip import TIMED_KINDS, BundleOpener, bundles, open_bundle
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import NotReady, PeerUnreachable, Refusal, RemoteError
from ...protocol.limits.shared import (
    GOSSIP_RECORDS_KNOWN_MAX,
    REQUEST_TIMEOUT_S,
    RESPONSE_MAX_BYTES,
    SHUTDOWN_TIMEOUT_S,
)
from ...protocol.messages.fields import Message
from ...protocol.network_policy import NetworkPolicy
from ...protocol.ports.machine import Clock
from ...protocol.ports.members import PUBLIC, Members
from ...protocol.ports.transport import GossipMessage, GossipVerdict, Stream, Transport
from ...protocol.units import NodeId, base58
from .network_time import NetworkTime
from .supervision import contained

M = TypeVar("M", bound=msgspec.Struct)
RETRY_DELAY_MIN_S = 0.05
RETRY_DELAY_MAX_S = 1.0
PEERS_RETRY_WINDOW_S = 1.0
"""A peer exchange is retried only if it fails within this time, as it does on a connection that has just closed."""

PEERS = "/cyx/1/peers"
DATA = "/cyx/1/data"

log = structlog.get_logger()


@dataclass(slots=True)
class Wire:
    """A transport that signs with one key and verifies messages for one network."""

    transport: Transport
    key: KeyPair
    genesis: bytes
    clock: Clock
    opener: Opener = open_any
    locate: Callable[[NodeId], Awaitable[None]] | None = None
    """Looks up a node's addresses. None if there is no peer exchange to query."""
    bundle_opener: BundleOpener = field(default=open_bundle, kw_only=True)
    members: Members = field(default=PUBLIC, kw_only=True)
    has_faucet: bool = field(default=False, kw_only=True)
    is_replaced: Callable[[], bool] = field(default=lambda: False, kw_only=True)  # see `NetworkPolicy`
    read_chain_time: Callable[[], Awaitable[int]] | None = field(default=None, kw_only=True)
    time: NetworkTime = field(init=False)
    _pending: dict[str, list[bytes]] = field(default_factory=dict)  # Records waiting to be batched, by topic.

    def __post_init__(self) -> None:
        self.time = NetworkTime(self.clock)

    @property
    def me(self) -> NodeId:
        return self.key.node_id

    @property
    def policy(self) -> NetworkPolicy:
        return NetworkPolicy(self.members, self.has_faucet or self.members.has_faucet, self.is_replaced)

    def seal(self, message: msgspec.Struct) -> bytes:
        """Return `message` in an envelope signed with our key. Gossip is dated in the network's time."""
        if isinstance(message, TIMED_KINDS) and message.sent_at_ms and (correction_ms := self.time.correction_ms):
            message = msgspec.structs.replace(message, sent_at_ms=message.sent_at_ms + correction_ms)
        return seal(self.key, self.genesis, message)

    def open_as(self, data: bytes, kind: type[M], *, max_bytes: int = RESPONSE_MAX_BYTES) -> Signed[M]:
        """Decode and verify an envelope of this network that must contain a message of type `kind`."""
        return open_as(data, self.genesis, kind, max_bytes=max_bytes, opener=self.opener)

    async def publish(self, topic: str, message: msgspec.Struct) -> None:
        await self.post(topic, self.seal(message))

    async def post(self, topic: str, *records: bytes, window_s: float = 0.0) -> None:
        """Publish signed envelopes, batched with any others posted to the topic within `window_s`.

        A window of 0 batches only within the same scheduler tick. If the call is cancelled while it waits, its records
        are withdrawn.
        """
        batch = self._pending.setdefault(topic, [])
        batch += records
        try:
            # Batching pays because every node must process each gossip message, whatever its size.
            await trio.sleep(window_s)
        except trio.Cancelled:
            batch[:] = [record for record in batch if record not in records]
            raise
        # The first task to wake publishes the whole batch, including records with a longer window. It is shielded so
        # that cancelling it does not lose the other tasks' records.
        with trio.CancelScope(shield=True, deadline=trio.current_time() + SHUTDOWN_TIMEOUT_S):
            for bundle in bundles(self._pending.pop(topic, ())):
                await self.transport.publish(topic, bundle)

    def serve(
        self, protocol: str, kind: type[M], handler: Callable[[Signed[M]], Awaitable[msgspec.Struct | None]]
    ) -> None:
        """Register a handler for requests that carry a message of type `kind`, signed by the requesting peer."""

        async def answer(peer: NodeId, payload: bytes) -> bytes:
            signed = self.open_as(payload, kind)
            if signed.sender != peer:
                raise Refusal("the envelope is not signed by the peer that sent it", peer=peer)
            reply = await handler(signed)
            return b"" if reply is None else self.seal(reply)

        self.transport.serve(protocol, answer)

    async def deliver(self, node: NodeId, protocol: str, raw: bytes, *, within_s: float = REQUEST_TIMEOUT_S) -> bytes:
        """Send an envelope and return the raw response, retrying while the peer is unreachable or not ready.

        The first connection failure may only mean that a connection had just closed. After the second, the peer's
        addresses are looked up once.
        """
        deadline = trio.current_time() + within_s
        delay_s = RETRY_DELAY_MIN_S
        failures = 0
        while True:
            remaining_s = deadline - trio.current_time()
            try:
                return await self.transport.request(node, protocol, raw, timeout_s=max(0.05, remaining_s))
            except (Refusal, PeerUnreachable) as error:
                should_retry = isinstance(error, PeerUnreachable | NotReady)
                if protocol == PEERS and deadline - trio.current_time() < within_s - PEERS_RETRY_WINDOW_S:
                    should_retry = False  # The peer may be gone, and another exchange will follow anyway.
                if not should_retry or trio.current_time() + delay_s >= deadline:
                    raise
                if isinstance(error, PeerUnreachable):
                    failures += 1
                if failures == 2 and isinstance(error, PeerUnreachable) and protocol != PEERS:
                    with trio.move_on_at(deadline):
                        await self.find(node)
                else:
                    await trio.sleep(delay_s)
                delay_s = min(RETRY_DELAY_MAX_S, 2 * delay_s)

    async def find(self, *nodes: NodeId) -> None:
        """Look up the addresses of several nodes concurrently."""
        if self.locate is not None:
            async with trio.open_nursery() as nursery:
                for node in nodes:
                    nursery.start_soon(self.locate, node)

    async def ask(
        self,
        node: NodeId,
        protocol: str,
        message: msgspec.Struct,
        kind: type[M],
        *,
        within_s: float = REQUEST_TIMEOUT_S,
    ) -> Signed[M]:
        """Send a request and return its verified response, which must be of type `kind` and signed by `node`."""
        answer = self.open_as(await self.deliver(node, protocol, self.seal(message), within_s=within_s), kind)
        if answer.sender != node:
            raise RemoteError("the response is signed by a different peer", peer=node)
        return answer

    async def receive(
        self, stream: Stream, kind: type[M], *, within_s: float, max_bytes: int = RESPONSE_MAX_BYTES
    ) -> Signed[M]:
        """Return a stream's next message, which must be of type `kind` and signed by the stream's peer.

        Raises PeerUnreachable if none arrives in time.
        """
        signed = self.open_as(await next_frame(stream, within_s), kind, max_bytes=max_bytes)
        if signed.sender != stream.peer:
            raise RemoteError("the message is signed by a different peer", peer=stream.peer)
        return signed

    def subscribe(
        self, topic: str, kinds: tuple[type[Message], ...], on_message: Callable[[Signed[msgspec.Struct]], None]
    ) -> AbstractAsyncContextManager[object]:
        """Subscribe to a gossip topic while the context is open.

        `on_message` is called once for each valid message, directly from the validator, so no queue or extra task is
        needed.
        """
        seen_digests = BoundedDict[bytes, None](GOSSIP_RECORDS_KNOWN_MAX)

        def drop(message: GossipMessage, verdict: GossipVerdict, cause: str) -> GossipVerdict:
            log.info("gossip dropped", topic=topic, peer=base58(message.forwarder), cause=cause)
            return verdict

        def validate(message: GossipMessage) -> GossipVerdict:
            try:
                bundle = self.bundle_opener(message.data, self.genesis, kinds)
            except RemoteError as error:
                return drop(message, GossipVerdict.REJECT, str(error))
            if bundle.author == message.forwarder != self.me:
                for sent_at_ms in bundle.timestamps_ms:
                    self.time.observe(bundle.author, sent_at_ms)
            if bundle.timestamps_ms and (reason := bundle.ignore_reason(self.time.unix_ms())):
                return drop(message, GossipVerdict.IGNORE, reason)
            for index, digest in enumerate(bundle.digests):
                if digest not in seen_digests:
                    seen_digests[digest] = None
                    contained(on_message, bundle.records[index])
            return GossipVerdict.ACCEPT

        return self.transport.subscribe(topic, validate)


async def next_frame(stream: Stream, within_s: float) -> bytes:
    """Return a stream's next frame. Raise PeerUnreachable if the stream ends or `within_s` elapses."""
    with trio.move_on_after(within_s):
        if (frame := await stream.receive()) is None:
            raise PeerUnreachable("the peer closed the stream early")
        return frame
    raise PeerUnreachable(f"read timeout: the peer sent nothing for {within_s:.0f} s")


async def send_frame(stream: Stream, frame: bytes, within_s: float) -> None:
    """Send a frame. Raise PeerUnreachable if the peer does not read it within `within_s`."""
    with trio.move_on_after(within_s):
        return await stream.send(frame)
    raise PeerUnreachable(f"write timeout: the peer read nothing for {within_s:.0f} s")

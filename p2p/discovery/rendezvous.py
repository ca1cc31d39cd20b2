"""Rendezvous discovery: nodes register their execution class at well-known nodes, and find each other there.

This adds limits to py-libp2p's implementation. Its service creates every namespace that a peer queries, has no limit on
namespaces, registrations or addresses, and has no read timeout. Its client accepts 4 MiB without validation.
"""

from __future__ import annotations

from ...protocol.causes import cause_of, shortened
from ..patches import quiet as libp2p_quiet  # noqa: F401 -- before anything of libp2p

# isort: split

from collections.abc import Callable
from functools import partial
from random import SystemRandom
from typing import Any

import trio
from google.protobuf.message import DecodeError
from libp2p.custom_types import TProtocol
from libp2p.discovery.rendezvous.client import RendezvousClient
from libp2p.discovery.rendezvous.pb.rendezvous_pb2 import Message
from libp2p.discovery.rendezvous.service import RegistrationRecord, RendezvousService
from libp2p.network.stream.net_stream import NetStream
from libp2p.peer.id import ID
from multiaddr import Multiaddr

from ...protocol.errors import PeerUnreachable
from ...protocol.limits.shared import ADDRESSES_MAX, REQUEST_TIMEOUT_S
from ...protocol.units import NodeId, base58
from ..host.host import libp2p_id, node_of
from ..limits.discovery import (
    DHT_ANSWER_MAX_BYTES,
    RENDEZVOUS_NAMESPACES_MAX,
    RENDEZVOUS_PER_NAMESPACE_MAX,
    RENDEZVOUS_PER_PEER_MAX,
    RENDEZVOUS_PER_SUBNET_MAX,
    RENDEZVOUS_REGISTRATIONS_MAX,
    RENDEZVOUS_REQUEST_MAX_BYTES,
    RENDEZVOUS_SENT_MAX,
    RENDEZVOUS_TTL_MIN_S,
    RENDEZVOUS_TTL_S,
)
from ..peer_id import peer_id_bytes
from .gate import AdmittedRequest, DiscoveryRefusal, Gate
from .names import namespace_prefix, rendezvous_protocol
from .providers import subnet_of
from .raw_streams import RawStreams, decode_addresses, dialable_addresses

_REGISTER = Message.REGISTER
_UNREGISTER = Message.UNREGISTER
_DISCOVER = Message.DISCOVER


class RendezvousPoint:
    """The rendezvous server of one network. It starts serving when it is created."""

    def __init__(self, raw: RawStreams, genesis: bytes) -> None:
        self._raw = raw
        self._prefix = namespace_prefix(genesis)
        self._service = RendezvousService(_Host(raw))  # type: ignore[arg-type]
        self.gate = Gate(self._validate, self._handle, request_max_bytes=RENDEZVOUS_REQUEST_MAX_BYTES, ban=raw.ban)
        raw.accept(rendezvous_protocol(genesis), self.gate.handle)

    def __len__(self) -> int:
        return sum(map(len, self._namespaces.values()))

    @property
    def _namespaces(self) -> dict[str, dict[ID, RegistrationRecord]]:
        return self._service.registrations

    async def _handle(self, exchange: Any) -> None:
        await self._service._handle_stream(exchange)
        # The library creates an empty namespace for every query.
        for name in [name for name, entries in self._namespaces.items() if not entries]:
            del self._namespaces[name]

    def _validate(self, peer: NodeId, raw: bytes) -> AdmittedRequest | DiscoveryRefusal:
        message = Message()
        try:
            message.ParseFromString(raw)
        except DecodeError:
            return DiscoveryRefusal("malformed")
        match message.type:
            case Message.REGISTER:
                refusal = self._check_registration(peer, message.register)
            case Message.UNREGISTER:
                is_own = message.unregister.id == peer_id_bytes(peer)
                refusal = (
                    None if is_own and self._is_namespace(message.unregister.ns) else DiscoveryRefusal("unregister")
                )
            case Message.DISCOVER:
                refusal = self._check_query(message.discover)
            case _:
                refusal = DiscoveryRefusal("kind")
        kind = {_REGISTER: "register", _UNREGISTER: "unregister", _DISCOVER: "discover"}.get(message.type, "")
        return refusal or AdmittedRequest(kind, message.SerializeToString())

    def _is_namespace(self, name: str) -> bool:
        digits = name.removeprefix(self._prefix)
        return name.startswith(self._prefix) and len(digits) == 16 and not set(digits) - set("0123456789abcdef")

    def _check_query(self, query: Message.Discover) -> DiscoveryRefusal | None:
        if not self._is_namespace(query.ns):
            return DiscoveryRefusal("namespace")
        if len(query.cookie) > 4:
            return DiscoveryRefusal("cookie")
        self._shuffle(query.ns)
        query.limit = min(query.limit or RENDEZVOUS_SENT_MAX, RENDEZVOUS_SENT_MAX)
        return None

    def _shuffle(self, name: str) -> None:
        """Shuffle a namespace, so that responses do not favour the earliest registrations."""
        if name in self._namespaces:
            entries = list(self._namespaces[name].items())
            SystemRandom().shuffle(entries)
            self._namespaces[name] = dict(entries)

    def _check_registration(self, peer: NodeId, entry: Message.Register) -> DiscoveryRefusal | None:
        """Remove a registration's invalid addresses in place. Returns the reason to refuse it, or None."""
        if entry.peer.id != peer_id_bytes(peer):
            return DiscoveryRefusal("peer")
        if not self._is_namespace(entry.ns):
            return DiscoveryRefusal("namespace")
        if not RENDEZVOUS_TTL_MIN_S <= entry.ttl <= RENDEZVOUS_TTL_S:
            return DiscoveryRefusal("ttl", malformed=False)
        advertised_addresses = decode_addresses(entry.peer.addrs)
        addresses = dialable_addresses(advertised_addresses, peer, self._raw.remote_host(peer) or "127.0.0.1")
        del entry.peer.addrs[:]
        entry.peer.addrs.extend(Multiaddr(text).to_bytes() for text in addresses)
        if not addresses:  # an honest node behind a NAT has only private addresses until it finds a relay
            return DiscoveryRefusal(
                "address", malformed=not dialable_addresses(advertised_addresses, peer, "127.0.0.1")
            )
        return None if self._has_room(libp2p_id(peer), entry.ns) else DiscoveryRefusal("full", malformed=False)

    def _has_room(self, peer: ID, name: str) -> bool:
        entries = self._namespaces.get(name, {})
        if peer in entries:
            return True
        if not self._fits(peer, name):
            self._service.cleanup_all_expired()
        return self._fits(peer, name)

    def _fits(self, peer: ID, name: str) -> bool:
        entries = self._namespaces.get(name, {})
        subnet = self._subnet(peer)
        return (
            len(self) < RENDEZVOUS_REGISTRATIONS_MAX
            and len(entries) < RENDEZVOUS_PER_NAMESPACE_MAX
            and (bool(entries) or len(self._namespaces) < RENDEZVOUS_NAMESPACES_MAX)
            and sum(peer in registrations for registrations in self._namespaces.values()) < RENDEZVOUS_PER_PEER_MAX
            and (
                not subnet
                or sum(self._subnet(other_peer) == subnet for other_peer in entries) < RENDEZVOUS_PER_SUBNET_MAX
            )
        )

    def _subnet(self, peer: ID) -> str:
        node = node_of(peer)
        return subnet_of(self._raw.remote_host(node)) if node is not None else ""

    def tidy(self) -> None:
        """Remove the expired registrations."""
        self._service.cleanup_all_expired()


async def register(raw: RawStreams, genesis: bytes, point: NodeId, namespace: str) -> None:
    """Register this node at `point` for RENDEZVOUS_TTL_S. Raises PeerUnreachable if that fails or is refused."""
    await _call_with_timeout(point, partial(_client(raw, genesis, point).register, namespace, RENDEZVOUS_TTL_S))


async def discover(raw: RawStreams, genesis: bytes, point: NodeId, namespace: str) -> dict[NodeId, tuple[str, ...]]:
    """Return up to RENDEZVOUS_SENT_MAX other nodes registered at `point`, with their addresses.

    Raises PeerUnreachable.
    """
    peers, _ = await _call_with_timeout(
        point, partial(_client(raw, genesis, point).discover, namespace, RENDEZVOUS_SENT_MAX)
    )
    addresses_by_node: dict[NodeId, tuple[str, ...]] = {}
    for peer in peers[:RENDEZVOUS_SENT_MAX]:
        node = node_of(peer.peer_id)
        if node is not None and node != raw.node_id:
            advertised_addresses = [str(address) for address in peer.addrs[: 2 * ADDRESSES_MAX]]
            if addresses := dialable_addresses(advertised_addresses, node, raw.remote_host(point)):
                addresses_by_node[node] = addresses
    return addresses_by_node


def _client(raw: RawStreams, genesis: bytes, point: NodeId) -> RendezvousClient:
    return RendezvousClient(_Host(raw, rendezvous_protocol(genesis)), libp2p_id(point))  # type: ignore[arg-type]


async def _call_with_timeout(point: NodeId, attempt: Callable[[], Any]) -> Any:
    cause: object = "it timed out"
    with trio.move_on_after(REQUEST_TIMEOUT_S):
        try:
            return await attempt()
        except Exception as error:
            # The library has many exception types for refusals, broken streams and invalid addresses.
            cause = error
    raise PeerUnreachable(
        shortened(f"the request to the rendezvous point {base58(point)} failed: {cause_of(cause)}", 300)
    )


class _Host:
    """The part of a libp2p host that the library's rendezvous code uses."""

    def __init__(self, raw: RawStreams, protocol: str = "") -> None:
        self._raw = raw
        self._protocol = protocol

    def get_id(self) -> ID:
        return libp2p_id(self._raw.node_id)

    def get_addrs(self) -> list[Multiaddr]:
        return [Multiaddr(address) for address in self._raw.addresses()]

    async def new_stream(self, peer: ID, protocols: list[TProtocol]) -> _LimitedStream:
        node = node_of(peer)
        assert node is not None and protocols
        return _LimitedStream(await self._raw.open(node, self._protocol))

    def set_stream_handler(self, protocol: str, handler: Any) -> None:
        """Ignore the handler, which the gate calls directly."""


class _LimitedStream:
    """A stream that fails once more than DHT_ANSWER_MAX_BYTES have been read."""

    def __init__(self, stream: NetStream) -> None:
        self._stream = stream
        self._remaining_bytes = DHT_ANSWER_MAX_BYTES

    async def read(self, n: int | None = None) -> bytes:
        part = await self._stream.read(n)
        self._remaining_bytes -= len(part)
        if self._remaining_bytes < 0:
            raise ValueError("the response is too large")
        return part

    async def write(self, data: bytes) -> None:
        await self._stream.write(data)

    async def close(self) -> None:
        await self._stream.close()

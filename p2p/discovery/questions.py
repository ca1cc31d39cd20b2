"""Builds and validates DHT messages, which are libp2p's without the fields that this network does not use.

The DHT stores no values, only providers of the keys in `names.py`. A peer may advertise only itself. Signed address
records are unnecessary, because every connection authenticates its peer.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass

from google.protobuf.message import DecodeError
from libp2p.kad_dht.pb.kademlia_pb2 import Message
from multiaddr import Multiaddr

from ...protocol.errors import RemoteError
from ...protocol.limits.shared import ADDRESSES_MAX, ID_BYTES
from ...protocol.units import NodeId
from ..addresses import parse_address
from ..limits.discovery import DHT_BUCKET_SIZE, DHT_PROVIDERS_SENT_MAX
from ..peer_id import node_of_bytes, peer_id_bytes
from .gate import AdmittedRequest, DiscoveryRefusal
from .raw_streams import decode_addresses, dialable_addresses, with_peer

KINDS = {kind: name.lower() for name, kind in Message.MessageType.items()}
_LOOKUP_KEY_BYTES = (2, 50)  # what the library's handler accepts: peer ids, and keys of classes


@dataclass(frozen=True, slots=True)
class Contact:
    """A peer and its unverified addresses, as another peer reported them."""

    node: NodeId
    addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class DhtAnswer:
    """The validated contents of a DHT response."""

    closer: tuple[Contact, ...] = ()
    providers: tuple[Contact, ...] = ()


def judge(peer: NodeId, raw: bytes) -> AdmittedRequest | DiscoveryRefusal:
    """Validate a request from `peer`, and strip its unused fields."""
    message = Message()
    try:
        message.ParseFromString(raw)
    except DecodeError:
        return DiscoveryRefusal("malformed")
    if message.type in (Message.GET_VALUE, Message.PUT_VALUE):
        return DiscoveryRefusal("values", malformed=False)  # Other libp2p nodes send these in good faith.
    message.DiscardUnknownFields()
    for name in ("senderRecord", "closerPeers", "record"):
        message.ClearField(name)
    cause = _sanitize(peer, message)
    return DiscoveryRefusal(cause) if cause else AdmittedRequest(KINDS[message.type], message.SerializeToString())


def _sanitize(peer: NodeId, message: Message) -> str:
    """Strip a request's unused fields in place. Returns a one-word cause if it is invalid, or ""."""
    if message.type != Message.ADD_PROVIDER:
        message.ClearField("providerPeers")
    match message.type:
        case Message.PING:
            return ""
        case Message.FIND_NODE:
            low, high = _LOOKUP_KEY_BYTES
            return "" if low <= len(message.key) <= high else "key"
        case Message.GET_PROVIDERS:
            return "" if len(message.key) == ID_BYTES else "key"
        case Message.ADD_PROVIDER:
            return _sanitize_provider(peer, message)
    return "kind"


def _sanitize_provider(peer: NodeId, message: Message) -> str:
    if len(message.key) != ID_BYTES:
        return "key"
    if len(message.providerPeers) != 1 or message.providerPeers[0].id != peer_id_bytes(peer):
        return "provider"
    provider = message.providerPeers[0]
    provider.ClearField("signedRecord")
    addresses = _addresses(peer, provider.addrs)
    del provider.addrs[:]
    provider.addrs.extend(Multiaddr(text).to_bytes() for text in addresses)
    return "" if addresses else "address"


def _addresses(node: NodeId, encoded_addresses: Iterable[bytes]) -> tuple[str, ...]:
    """Return the valid addresses of `node` among binary multiaddrs."""
    addresses: list[str] = []
    for text in decode_addresses(encoded_addresses):
        with suppress(Exception):  # a well-formed multiaddr may still be unsupported
            address = parse_address(with_peer(text, node))
            addresses += [str(address)] if address.node == node else []
    return tuple(addresses[:ADDRESSES_MAX])


def question(kind: int, key: bytes) -> Message:
    """Build a request that has only a type and a key."""
    message = Message(key=key)
    message.type = kind  # type: ignore[assignment]
    return message


def provide(key: bytes, node: NodeId, addresses: Iterable[str]) -> Message:
    """Return the request by which `node` becomes a provider of `key`."""
    message = Message(type=Message.ADD_PROVIDER, key=key)
    message.providerPeers.add(id=peer_id_bytes(node), addrs=[Multiaddr(text).to_bytes() for text in addresses])
    return message


def read_answer(raw: bytes, request: Message, sender_host: str) -> DhtAnswer:
    """Parse the response to `request` from a peer at `sender_host`. Raises RemoteError if it is invalid."""
    message = Message()
    try:
        message.ParseFromString(raw)
    except DecodeError:
        raise RemoteError("a DHT response is malformed") from None
    if message.type != request.type:
        raise RemoteError("a DHT response does not match the query")
    return DhtAnswer(
        closer=_contacts(message.closerPeers, DHT_BUCKET_SIZE + 1, sender_host),
        providers=_contacts(message.providerPeers, DHT_PROVIDERS_SENT_MAX, sender_host),
    )


def _contacts(peers: Iterable[Message.Peer], max_count: int, sender_host: str) -> tuple[Contact, ...]:
    contacts: dict[NodeId, Contact] = {}
    for count, peer in enumerate(peers):
        if count >= max_count:
            break
        node = node_of_bytes(peer.id)
        if node is not None and (addresses := dialable_addresses(_addresses(node, peer.addrs), node, sender_host)):
            contacts[node] = Contact(node, addresses)
    return tuple(contacts.values())

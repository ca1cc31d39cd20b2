"""What may be asked of our DHT, and what its answers may hold: libp2p's messages, checked and cut to what counts here.

No values are stored. A provider speaks for itself alone and carries no signed addresses: the connection has proven who
speaks, and who is dialled proves itself again. Keys are those of `names.py`.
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
from ..limits.discovery import DHT_BUCKET_SIZE, DHT_PROVIDERS_TOLD_MAX
from ..peer_id import node_of_bytes, peer_id_bytes
from .gate import AdmittedRequest, DiscoveryRefusal
from .raw_streams import dialable_addresses, in_text, with_peer

KINDS = {kind: name.lower() for name, kind in Message.MessageType.items()}
_KEY_BYTES_OF_A_LOOKUP = (2, 50)  # what the library's handler accepts: peer ids, and keys of classes


@dataclass(frozen=True, slots=True)
class Contact:
    """A peer that another one told of: not believed, only worth a try."""

    node: NodeId
    addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class DhtAnswer:
    """What counts of an answer."""

    closer: tuple[Contact, ...] = ()
    providers: tuple[Contact, ...] = ()


def judge(peer: NodeId, raw: bytes) -> AdmittedRequest | DiscoveryRefusal:
    """Decide about one request of `peer`."""
    message = Message()
    try:
        message.ParseFromString(raw)
    except DecodeError:
        return DiscoveryRefusal("malformed")
    if message.type in (Message.GET_VALUE, Message.PUT_VALUE):
        return DiscoveryRefusal("values", malformed=False)  # earlier releases send these, and must not be banned for it
    message.DiscardUnknownFields()
    for name in ("senderRecord", "closerPeers", "record"):
        message.ClearField(name)
    cause = _flaw(peer, message)
    return DiscoveryRefusal(cause) if cause else AdmittedRequest(KINDS[message.type], message.SerializeToString())


def _flaw(peer: NodeId, message: Message) -> str:
    """What is wrong with a request, in a word; empty when nothing is. Cuts it to what counts."""
    if message.type != Message.ADD_PROVIDER:
        message.ClearField("providerPeers")
    match message.type:
        case Message.PING:
            return ""
        case Message.FIND_NODE:
            low, high = _KEY_BYTES_OF_A_LOOKUP
            return "" if low <= len(message.key) <= high else "key"
        case Message.GET_PROVIDERS:
            return "" if len(message.key) == ID_BYTES else "key"
        case Message.ADD_PROVIDER:
            return _flaw_of_provider(peer, message)
    return "kind"


def _flaw_of_provider(peer: NodeId, message: Message) -> str:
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


def _addresses(node: NodeId, raws: Iterable[bytes]) -> tuple[str, ...]:
    """The addresses among `raws` that can be one of `node`'s."""
    fit: list[str] = []
    for text in in_text(raws):
        with suppress(Exception):  # a text may still be no address that we know
            address = parse_address(with_peer(text, node))
            fit += [str(address)] if address.node == node else []
    return tuple(fit[:ADDRESSES_MAX])


def question(kind: int, key: bytes) -> Message:
    """A request without further content."""
    message = Message(key=key)
    message.type = kind  # type: ignore[assignment]
    return message


def provide(key: bytes, me: NodeId, addresses: Iterable[str]) -> Message:
    """The request by which `me` becomes a provider of `key`."""
    message = Message(type=Message.ADD_PROVIDER, key=key)
    message.providerPeers.add(id=peer_id_bytes(me), addrs=[Multiaddr(text).to_bytes() for text in addresses])
    return message


def read_answer(raw: bytes, asked: Message, told_from: str) -> DhtAnswer:
    """What counts of an answer to `asked` by a peer at host `told_from`. RemoteError when it is none."""
    message = Message()
    try:
        message.ParseFromString(raw)
    except DecodeError:
        raise RemoteError("a DHT response is malformed") from None
    if message.type != asked.type:
        raise RemoteError("a DHT response does not match the query")
    return DhtAnswer(
        closer=_contacts(message.closerPeers, DHT_BUCKET_SIZE + 1, told_from),
        providers=_contacts(message.providerPeers, DHT_PROVIDERS_TOLD_MAX, told_from),
    )


def _contacts(peers: Iterable[Message.Peer], most: int, told_from: str) -> tuple[Contact, ...]:
    found: dict[NodeId, Contact] = {}
    for count, peer in enumerate(peers):
        if count >= most:
            break
        node = node_of_bytes(peer.id)
        if node is not None and (addresses := dialable_addresses(_addresses(node, peer.addrs), node, told_from)):
            found[node] = Contact(node, addresses)
    return tuple(found.values())

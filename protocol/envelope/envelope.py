"""The signed wrapper of every message (docs/protocol.md, Envelope).

The signature covers the network's genesis hash and the kind, so nothing replays on another network or as another
kind. It is checked last, after all that is cheap, over the bytes that were received.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Annotated, Generic, TypeVar

import msgspec
from msgspec import Meta

from ..errors import RemoteError, VersionMismatch
from ..limits.shared import RESPONSE_MAX_BYTES
from ..messages import conversation, deal, presence, trade
from ..messages.fields import Message, Sig
from ..units import Bytes32, NodeId
from . import codec
from .identity import KeyPair, verify

PROTOCOL_VERSION = 3
"""Raised when a signed message differs from the last release's (docs/versions.md)."""

M = TypeVar("M", bound=msgspec.Struct)
M_co = TypeVar("M_co", bound=msgspec.Struct, covariant=True)

KINDS: dict[str, type[Message]] = {kind.__name__: kind for kind in (
    presence.Heartbeat, presence.Capability, presence.PeersRequest, presence.PeersAnswer,
    trade.Announce, trade.NoBid, trade.Bid, trade.Award,
    deal.OrderRequest, deal.OrderAnswer, deal.Started, deal.Progress, deal.Cancel, deal.Update, deal.ClaimRequest,
    deal.Claimed, deal.Summons, deal.Looking, deal.Opinion, deal.ShowRequest, deal.Shown, deal.AcceptAnswer,
    conversation.Prompt, conversation.Stop, conversation.Piece, conversation.Answered,
)}  # fmt: skip
"""All that travels in an envelope, by its name there."""


class Envelope(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What travels: `body` is the canonical encoding of a message of `kind`. These five fields and the bytes that the
    signature covers are the same in every protocol version, so nodes can always tell each other's version."""

    version: Annotated[int, Meta(ge=1, le=65_535)]
    kind: Annotated[str, Meta(max_length=32)]
    sender: Bytes32
    body: bytes
    signature: Sig


@dataclass(frozen=True, slots=True)
class Signed(Generic[M_co]):
    """An opened envelope: `message` was signed by `sender`; `raw` are the received bytes, good as evidence."""

    sender: NodeId
    message: M_co
    raw: bytes


Opener = Callable[[bytes, bytes], Signed[msgspec.Struct]]  # opens envelopes as `open_any` does


def kind_of(message: msgspec.Struct) -> str:
    """Its name in an envelope."""
    name = type(message).__name__
    if KINDS.get(name) is not type(message):
        raise TypeError(f"{name} cannot be sent in an envelope")
    return name


def envelope_message(genesis: bytes, kind: str, body: bytes, version: int = PROTOCOL_VERSION) -> bytes:
    """The bytes that the signature covers: bound to one protocol version, one network and one kind."""
    name = kind.encode()
    return b"cyx/%d/" % version + genesis + bytes([len(name)]) + name + body


def seal(key: KeyPair, genesis: bytes, message: msgspec.Struct) -> bytes:
    """Sign `message` for the network named by `genesis` (32 bytes)."""
    kind = kind_of(message)
    body = codec.encode(message)
    signature = key.sign(envelope_message(genesis, kind, body))
    return codec.encode(Envelope(PROTOCOL_VERSION, kind, key.node_id, body, signature))


def open_any(data: bytes, genesis: bytes, *, max_bytes: int = RESPONSE_MAX_BYTES) -> Signed[msgspec.Struct]:
    """Open an envelope of any known kind. RemoteError when anything about it is wrong; VersionMismatch when it is
    correctly signed under another protocol version."""
    envelope = codec.decode(data, Envelope, max_bytes=max_bytes)
    if envelope.version != PROTOCOL_VERSION:
        _check_signature(envelope, genesis)
        raise VersionMismatch(envelope.version, PROTOCOL_VERSION, peer=envelope.sender)
    kind = KINDS.get(envelope.kind)
    if kind is None:
        raise RemoteError(f"unknown kind {envelope.kind!r}", peer=envelope.sender)
    message = codec.decode(envelope.body, kind, max_bytes=max_bytes)
    _check_signature(envelope, genesis)
    return Signed(NodeId(envelope.sender), message, data)


def _check_signature(envelope: Envelope, genesis: bytes) -> None:
    signed = envelope_message(genesis, envelope.kind, envelope.body, envelope.version)
    if not verify(envelope.sender, signed, envelope.signature):
        raise RemoteError(f"{envelope.kind}: the signature is wrong, or for another network", peer=envelope.sender)


def open_as(data: bytes, genesis: bytes, kind: type[M], *, max_bytes: int = RESPONSE_MAX_BYTES) -> Signed[M]:
    """Open an envelope that must hold a `kind`."""
    signed = open_any(data, genesis, max_bytes=max_bytes)
    if not isinstance(signed.message, kind):
        raise RemoteError(f"expected {kind.__name__}, got {type(signed.message).__name__}", peer=signed.sender)
    return Signed(signed.sender, signed.message, data)

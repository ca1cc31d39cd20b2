"""Signs messages and verifies them, in a wrapper called an envelope (docs/internals/protocol.md, Envelope).

`seal` wraps a message, such as a heartbeat or a bid, with its sender's key and ed25519 signature. `open_any` returns it
as a `Signed`, which keeps the received bytes, so that a third party can later verify them as evidence.

The signature also covers the message's type and the genesis hash of the network's chain. A message therefore cannot be
replayed on another network or as another type. The signature is checked last, after the cheap checks.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Annotated, Generic, Protocol, TypeVar

import msgspec
from msgspec import Meta

from ..errors import RemoteError, VersionMismatch
from ..limits.shared import RESPONSE_MAX_BYTES
from ..messages import conversation, deal, hosting, lending, presence, queue, scripts, trade
from ..messages.fields import Message, Sig
from ..units import Bytes32, NodeId
from . import codec
from .identity import KeyPair, verify

PROTOCOL_VERSION = 4
"""Incremented when a signed message differs from that of the last release (docs/internals/releases.md)."""

M = TypeVar("M", bound=msgspec.Struct)
M_co = TypeVar("M_co", bound=msgspec.Struct, covariant=True)

KINDS: dict[str, type[Message]] = {kind.__name__: kind for kind in (
    presence.Heartbeat, presence.Capability, presence.PeersRequest, presence.PeersAnswer,
    trade.Announce, trade.NoBid, trade.Bid, trade.Award,
    deal.OrderRequest, deal.OrderAnswer, deal.Started, deal.Progress, deal.Cancel, deal.Stopping, deal.Update,
    deal.ClaimRequest, deal.Claimed, deal.Summons, deal.JurorKeepalive, deal.Opinion,
    deal.ShowRequest, deal.PartHeader, deal.AcceptAnswer, deal.PublicProgress,
    deal.UnpaidRequest, deal.Unpaid, deal.AcceptRequest, deal.PrefetchRequest, deal.ComputedRequest, deal.Computed,
    queue.QueueRequest, queue.TurnRequest, queue.QueueList, hosting.HostRequest, hosting.HostStatus,
    conversation.Prompt, conversation.Stop, conversation.Piece, conversation.Answered,
    conversation.PromptPart, conversation.Replay,
    scripts.CredentialsRequest, scripts.ScriptCredentials, scripts.OutputRequest, scripts.ScriptOutput,
    scripts.SnapshotRequest, scripts.Snapshot, hosting.DownloadHint, scripts.FilesReceived, scripts.ListingRequest,
    scripts.Listing, scripts.FilePieceRequest, scripts.FilePiece, lending.LentFoldersRequest, lending.LentFolders,
)}  # fmt: skip
"""The message types that an envelope can carry, by their names. Signatures cover the name."""


class Envelope(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A signed message on the wire.

    `body` is the canonical encoding of a message of `kind`. These five fields and the layout of the signed bytes are
    the same in every protocol version, so nodes can always tell each other's version.
    """

    version: Annotated[int, Meta(ge=1, le=65_535)]
    kind: Annotated[str, Meta(max_length=32)]
    sender: Bytes32
    body: bytes
    signature: Sig


@dataclass(frozen=True, slots=True)
class Signed(Generic[M_co]):
    """A message whose signature by `sender` has been verified. `raw` is the received envelope, usable as evidence."""

    sender: NodeId
    message: M_co
    raw: bytes


class Opener(Protocol):
    """Opens envelopes as `open_any` does."""

    def __call__(self, data: bytes, genesis: bytes, *, max_bytes: int = ...) -> Signed[msgspec.Struct]: ...


Verifier = Callable[[bytes, bytes, bytes], bool]  # checks a signature as `verify` does


def kind_of(message: msgspec.Struct) -> str:
    """Return the name of a message's type on the wire."""
    name = type(message).__name__
    if KINDS.get(name) is not type(message):
        raise TypeError(f"{name} cannot be sent in an envelope")
    return name


def envelope_message(genesis: bytes, kind: str, body: bytes, version: int = PROTOCOL_VERSION) -> bytes:
    """Return the bytes that the signature covers: bound to one protocol version, one network and one kind."""
    name = kind.encode()
    return b"cyx/%d/" % version + genesis + bytes([len(name)]) + name + body


def seal(key: KeyPair, genesis: bytes, message: msgspec.Struct) -> bytes:
    """Sign `message` for the network named by `genesis` (32 bytes)."""
    kind = kind_of(message)
    body = codec.encode(message)
    signature = key.sign(envelope_message(genesis, kind, body))
    return codec.encode(Envelope(PROTOCOL_VERSION, kind, key.node_id, body, signature))


def open_any(
    data: bytes, genesis: bytes, *, max_bytes: int = RESPONSE_MAX_BYTES, verifier: Verifier = verify
) -> Signed[msgspec.Struct]:
    """Decode and verify an envelope of any known kind.

    Raises VersionMismatch if it is correctly signed under another protocol version, and RemoteError for any other
    fault.
    """
    envelope = codec.decode(data, Envelope, max_bytes=max_bytes)
    if envelope.version != PROTOCOL_VERSION:
        _check_signature(envelope, genesis, verifier)
        raise VersionMismatch(envelope.version, PROTOCOL_VERSION, peer=envelope.sender)
    kind = KINDS.get(envelope.kind)
    if kind is None:
        raise RemoteError(f"unknown kind {envelope.kind!r}", peer=envelope.sender)
    message = codec.decode(envelope.body, kind, max_bytes=max_bytes)
    _check_signature(envelope, genesis, verifier)
    return Signed(NodeId(envelope.sender), message, data)


def _check_signature(envelope: Envelope, genesis: bytes, verifier: Verifier) -> None:
    signed = envelope_message(genesis, envelope.kind, envelope.body, envelope.version)
    if not verifier(envelope.sender, signed, envelope.signature):
        raise RemoteError(f"{envelope.kind}: the signature is wrong, or for another network", peer=envelope.sender)


def open_as(
    data: bytes, genesis: bytes, kind: type[M], *, max_bytes: int = RESPONSE_MAX_BYTES, opener: Opener = open_any
) -> Signed[M]:
    """Decode and verify an envelope that must contain a message of type `kind`."""
    signed = opener(data, genesis, max_bytes=max_bytes)
    if not isinstance(signed.message, kind):
        raise RemoteError(f"expected {kind.__name__}, got {kind_of(signed.message)}", peer=signed.sender)
    return Signed(signed.sender, signed.message, data)

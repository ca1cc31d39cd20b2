"""The messages between the processes of one identity. Each connection carries one call."""

from __future__ import annotations

import msgspec

from ...protocol.errors import (
    CyxError,
    LocalError,
    NotReady,
    PeerUnreachable,
    Refusal,
    RemoteError,
    RevokedInvite,
    TransientError,
)
from ...protocol.units import NodeId

VERSION = 1
Addresses = dict[bytes, tuple[str, ...]]


class _Message(msgspec.Struct, frozen=True, tag=True):
    pass


# from a guest to the host


class Attach(_Message, frozen=True):
    """Registers a guest. The connection stays open for as long as both processes run."""

    version: int
    identity: bytes  # the key and the network; a guest cannot use a host that has others


class Refresh(_Message, frozen=True):
    """Asks for the status alone, with the addresses of the connected peers."""


class Connect(_Message, frozen=True):
    address: str


class Publish(_Message, frozen=True):
    topic: str
    data: bytes


class Subscribe(_Message, frozen=True):
    """Subscribes to a topic. `ForwardedGossip` follows the reply until the connection closes."""

    topic: str


class Request(_Message, frozen=True):
    node: NodeId
    protocol: str
    payload: bytes
    timeout_s: float


class OpenStream(_Message, frozen=True):
    """Opens a stream to a peer. `StreamFrame` and `End` follow the reply, in both directions."""

    node: NodeId
    protocol: str


Operation = Attach | Refresh | Connect | Publish | Subscribe | Request | OpenStream


class HostCall(_Message, frozen=True):
    """A guest's call. It carries the guest's jobs and new addresses, so the host has them before a peer reacts."""

    guest: str  # the name of the guest's own socket
    jobs: frozenset[bytes]
    learned: Addresses
    operation: Operation


# from the host to a guest


class Incoming(_Message, frozen=True):
    """A peer's request, or the first frame of a peer's stream."""

    peer: NodeId
    protocol: str
    payload: bytes


class ForwardedGossip(_Message, frozen=True):
    author: NodeId
    forwarder: NodeId
    data: bytes


# in both directions

_ERRORS: tuple[type[CyxError], ...] = (
    NotReady,
    RevokedInvite,
    Refusal,
    RemoteError,
    PeerUnreachable,
    TransientError,
    LocalError,
)


class HostFailure(msgspec.Struct, frozen=True):
    """A serialized error for the other process."""

    kind: int
    text: str
    peer: bytes = b""

    @staticmethod
    def of(error: CyxError) -> HostFailure:
        kind = next(
            (index for index, error_type in enumerate(_ERRORS) if isinstance(error, error_type)), len(_ERRORS) - 1
        )
        return HostFailure(kind, str(error), getattr(error, "peer", b""))

    def error(self) -> CyxError:
        kind = _ERRORS[self.kind]
        return kind(self.text, peer=self.peer) if issubclass(kind, RemoteError) else kind(self.text)


class HostReply(_Message, frozen=True):
    """The result of a call, to which the host adds its addresses and connected peers."""

    value: bytes = b""
    failure: HostFailure | None = None
    addresses: tuple[str, ...] = ()
    connected: Addresses = {}


class StreamFrame(_Message, frozen=True):
    data: bytes


class End(_Message, frozen=True):
    """The clean end of one direction. A connection that closes without it is a broken stream."""


Message = HostCall | Incoming | ForwardedGossip | HostReply | StreamFrame | End

"""Finds out whether a peer refused a request because it speaks another protocol version."""

from __future__ import annotations

import msgspec

from ...protocol.envelope import codec
from ...protocol.envelope.envelope import PROTOCOL_VERSION, Envelope, envelope_message, open_any
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import CyxError, Refusal, VersionMismatch
from ...protocol.limits.presence import PROBE_TIMEOUT_S
from ...protocol.ports.transport import Transport
from ...protocol.units import NodeId
from ..wire.wire import PEERS

_VERSION_1_REFUSAL = "internal error"  # A version 1 node's response to any envelope of a later version.
_VERSION_1_REQUEST = msgspec.msgpack.encode({"capability": b"", "heartbeat": b"", "execution_class": b"", "wanted": []})


async def version_behind(
    error: Exception, transport: Transport, key: KeyPair, genesis: bytes, peer: NodeId
) -> int | None:
    """Return the peer's protocol version if a version mismatch caused the peer exchange `error`, or else None.

    Since version 2, a refusal names the node's version. A version 1 node is detected by repeating the request in that
    version.
    """
    if isinstance(error, VersionMismatch):
        return error.theirs
    if not isinstance(error, Refusal):
        return None
    if str(error) != _VERSION_1_REFUSAL:
        peer_version = VersionMismatch.refuser_version(error)
        return peer_version if peer_version != PROTOCOL_VERSION else None
    signature = key.sign(envelope_message(genesis, "PeersRequest", _VERSION_1_REQUEST, 1))
    request = codec.encode(Envelope(1, "PeersRequest", key.node_id, _VERSION_1_REQUEST, signature))
    try:
        open_any(await transport.request(peer, PEERS, request, timeout_s=PROBE_TIMEOUT_S), genesis)
    except VersionMismatch as mismatch:
        return mismatch.theirs
    except CyxError:
        return None
    return None


def upgrade_advice(peer_version: int) -> str:
    """Return a hint that says which side has to update."""
    return "update cyxnode here" if peer_version > PROTOCOL_VERSION else "its operator has to update cyxnode"

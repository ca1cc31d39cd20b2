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

_VERSION_1_REFUSAL = "internal error"  # all that a node of version 1 answers to an envelope of a later version
_VERSION_1_REQUEST = msgspec.msgpack.encode({"capability": b"", "heartbeat": b"", "execution_class": b"", "wanted": []})


async def version_behind(
    error: Exception, transport: Transport, key: KeyPair, genesis: bytes, peer: NodeId
) -> int | None:
    """The peer's protocol version if a mismatch explains why its peer exchange failed with `error`, else None.

    From version 2 on a node names its version when it refuses. A node of version 1 is asked again in its own version.
    """
    if isinstance(error, VersionMismatch):
        return error.theirs
    if not isinstance(error, Refusal):
        return None
    if str(error) != _VERSION_1_REFUSAL:
        named = VersionMismatch.refuser_version(error)
        return named if named != PROTOCOL_VERSION else None
    signature = key.sign(envelope_message(genesis, "PeersRequest", _VERSION_1_REQUEST, 1))
    request = codec.encode(Envelope(1, "PeersRequest", key.node_id, _VERSION_1_REQUEST, signature))
    try:
        open_any(await transport.request(peer, PEERS, request, timeout_s=PROBE_TIMEOUT_S), genesis)
    except VersionMismatch as mismatch:
        return mismatch.theirs
    except CyxError:
        return None
    return None


def upgrade_advice(theirs: int) -> str:
    """Which side has to act."""
    return "update cyxnode here" if theirs > PROTOCOL_VERSION else "its operator has to update cyxnode"

"""Negotiates the protocol of an outbound stream in one round trip, or in none.

py-libp2p waits for the peer's multistream header, and then again for its confirmation of the protocol. The
multistream-select specification lets a dialler send both messages at once, and its first data behind them, as go-libp2p
does. A request then takes one round trip instead of three, and the listener needs no change.

A listener that lacks the protocol reads the first frame as another proposal. Each frame begins with a zero byte, which
is an invalid length for a proposal, so it resets the stream.
"""

from __future__ import annotations

from typing import cast

import trio
from libp2p.custom_types import TProtocol
from libp2p.network.stream.net_stream import NetStream
from libp2p.network.swarm import Swarm
from libp2p.peer.id import ID
from libp2p.protocol_muxer.multiselect_client import MULTISELECT_PROTOCOL_ID
from libp2p.utils import encode_delim

from ...protocol.errors import PeerUnreachable
from ...protocol.limits.shared import SHUTDOWN_TIMEOUT_S
from .muxed import MuxedStream


def _proposal(protocol: str) -> bytes:
    return encode_delim(MULTISELECT_PROTOCOL_ID.encode()) + encode_delim(protocol.encode())


async def propose(network: Swarm, peer: ID, protocol: str) -> NetStream:
    """Open a stream and propose its protocol. Nothing may be read from it before `confirm`."""
    stream = cast(NetStream, await network.new_stream(peer))
    stream.set_protocol(TProtocol(protocol))
    try:
        await stream.write(_proposal(protocol))
    except BaseException:
        await _abandon(stream)
        raise
    return stream


async def confirm(stream: NetStream, protocol: str) -> None:
    """Wait until the peer has accepted a proposal, which it does by repeating it. Otherwise reset the stream."""
    expected = _proposal(protocol)
    try:
        while expected:
            data = await stream.read(len(expected))
            if not data or not expected.startswith(data):
                raise PeerUnreachable("the peer does not support this protocol")
            expected = expected[len(data) :]
    except BaseException:
        await _abandon(stream)
        raise


async def _abandon(stream: NetStream) -> None:
    with trio.CancelScope(shield=True, deadline=trio.current_time() + SHUTDOWN_TIMEOUT_S):
        await MuxedStream(stream).reset()

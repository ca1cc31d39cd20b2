"""Reads and writes the messages of libp2p's circuit relay v2.

A message is a varint length followed by a protobuf. Both its size and the time to receive all of it are limited, so a
peer that trickles bytes cannot hold a stream open.
"""

from __future__ import annotations

from typing import TypeVar

import trio
from google.protobuf.message import DecodeError, Message
from libp2p.relay.circuit_v2.pb.circuit_pb2 import HopMessage, Status, StopMessage

from ...protocol.errors import PeerUnreachable, RemoteError
from ...protocol.units import NodeId
from ..limits.reach import RELAY_MESSAGE_MAX_BYTES, RELAY_MESSAGE_TIMEOUT_S
from ..peer_id import node_of_bytes, peer_id_bytes
from ..streams.muxed import MuxedStream

HOP = "/libp2p/circuit/relay/0.2.0/hop"
STOP = "/libp2p/circuit/relay/0.2.0/stop"
_LENGTH_BYTES_MAX = 2
_M = TypeVar("_M", bound=Message)

__all__ = ["HOP", "STOP", "HopMessage", "Status", "StopMessage"]


async def read_message(stream: MuxedStream, kind: type[_M]) -> _M:
    """Read exactly one message, since the circuit's data follows it. Raises RemoteError or PeerUnreachable."""
    with trio.move_on_after(RELAY_MESSAGE_TIMEOUT_S):
        length = shift = 0
        for _ in range(_LENGTH_BYTES_MAX):
            byte = (await _read_exactly(stream, 1))[0]
            length |= (byte & 0x7F) << shift
            shift += 7
            if byte < 0x80:
                break
        else:
            raise RemoteError("the message is too long")
        if length > RELAY_MESSAGE_MAX_BYTES:
            raise RemoteError("the message is too long")
        message = kind()
        try:
            message.ParseFromString(await _read_exactly(stream, length))
        except DecodeError:
            raise RemoteError("the message is malformed") from None
        return message
    raise PeerUnreachable("the peer did not finish its message in time")


async def write_message(stream: MuxedStream, message: Message) -> None:
    """Write one message. Raises PeerUnreachable if the peer does not read it in time."""
    raw = message.SerializeToString()
    length_prefix = bytes([len(raw)]) if len(raw) < 0x80 else bytes([len(raw) & 0x7F | 0x80, len(raw) >> 7])
    with trio.move_on_after(RELAY_MESSAGE_TIMEOUT_S):
        await stream.write(length_prefix + raw)
        return
    raise PeerUnreachable("the peer did not read a message in time")


async def _read_exactly(stream: MuxedStream, count: int) -> bytes:
    data = b""
    while len(data) < count:
        chunk = await stream.read(count - len(data))
        if not chunk:
            raise RemoteError("the peer closed the stream in the middle of a message")
        data += chunk
    return data


def peer_of(message: HopMessage | StopMessage) -> NodeId:
    """Return the node in a message's peer field. Raises RemoteError if there is none."""
    node = node_of_bytes(bytes(message.peer.id))
    if node is None:
        raise RemoteError("the message has no peer id")
    return node


def connect_through(node: NodeId) -> HopMessage:
    """Build the request that asks a relay for a circuit to `node`."""
    message = HopMessage(type=HopMessage.CONNECT)
    message.peer.id = peer_id_bytes(node)
    return message


def called_by(node: NodeId) -> StopMessage:
    """Build the message by which a relay offers a circuit from `node` to its target."""
    message = StopMessage(type=StopMessage.CONNECT)
    message.peer.id = peer_id_bytes(node)
    return message

"""The sizes of GossipSub's RPCs as TCP payload, in bytes: protobuf inside a yamux frame inside a Noise packet."""

from __future__ import annotations

from functools import lru_cache

_PACKET_BYTES = 12 + 2 + 16  # yamux's header, and Noise's length and authentication tag
_PEER_ID_BYTES = 38
_SEQUENCE_NUMBER_BYTES = 8
_SIGNATURE_BYTES = 64
_SMALL_INTEGER_FIELD_BYTES = 2


def _prefixed(size: int) -> int:
    return max(1, -(-size.bit_length() // 7)) + size


def _field(size: int) -> int:
    return 1 + _prefixed(size)


_ID_FIELD_BYTES = _field(_PEER_ID_BYTES + _SEQUENCE_NUMBER_BYTES)


def frame_size(rpc_size: int) -> int:
    """Return the size of a whole frame, given the sum of the RPC's parts that the other functions return."""
    return _PACKET_BYTES + _prefixed(rpc_size)


def message_size(topic: str, data_size: int) -> int:
    return _field(sum(map(_field, (_PEER_ID_BYTES, data_size, _SEQUENCE_NUMBER_BYTES, len(topic), _SIGNATURE_BYTES))))


def subscription_size(topic: str) -> int:
    return _field(_SMALL_INTEGER_FIELD_BYTES + _field(len(topic)))


def graft_size(topic: str) -> int:
    return _field(_field(_field(len(topic))))


def prune_size(topic: str) -> int:
    return _field(_field(_field(len(topic)) + _SMALL_INTEGER_FIELD_BYTES))


@lru_cache(maxsize=1024)
def ihave_size(topic: str, id_count: int) -> int:
    return _field(_field(_field(len(topic)) + id_count * _ID_FIELD_BYTES))


def iwant_size(id_count: int) -> int:
    return _field(_field(id_count * _ID_FIELD_BYTES))

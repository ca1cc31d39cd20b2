"""The decoder enforces its limits and accepts only the canonical encoding."""

from __future__ import annotations

import struct
from typing import Any

import msgpack
import pytest

from cyxnode.protocol.envelope import codec
from cyxnode.protocol.errors import RemoteError
from cyxnode.protocol.limits.shared import MAX_DEPTH, MAX_ITEMS
from cyxnode.protocol.messages.conversation import Stop
from cyxnode.protocol.messages.presence import Heartbeat, PeersAnswer, PeersRequest
from cyxnode.protocol.messages.trade import Award, NoBid, Reason
from support.network.sample_messages import JOB, MESSAGES, NOW_MS, run

NO_BID = NoBid(job=JOB, reason=Reason.BUSY, hint="ab")
KIB_64 = 64 * 1024


def assert_refused(data: bytes, kind: type[Any], why: str, max_bytes: int = KIB_64) -> None:
    with pytest.raises(RemoteError, match=why) as caught:
        codec.decode(data, kind, max_bytes=max_bytes)
    assert kind.__name__ in str(caught.value)
    assert "\n" not in str(caught.value)


def packed(fields: dict[Any, Any]) -> bytes:
    return msgpack.packb(fields)


def fields_of(message: Any) -> dict[str, Any]:
    return msgpack.unpackb(codec.encode(message))


def test_the_size_is_checked_before_anything_else() -> None:
    data = codec.encode(NO_BID)
    assert codec.decode(data, NoBid, max_bytes=len(data)) == NO_BID
    assert_refused(data, NoBid, f"{len(data)} bytes, at most {len(data) - 1}", max_bytes=len(data) - 1)
    assert_refused(b"\xc1" * 100, NoBid, "100 bytes, at most 10", max_bytes=10)


@pytest.mark.parametrize("data", [b"", b"\xc1", b"\x81", b"\x82\xa3job", codec.encode(NO_BID)[:-1]])
def test_truncated_bytes_are_refused(data: bytes) -> None:
    assert_refused(data, NoBid, "NoBid: .")


def test_trailing_bytes_are_refused() -> None:
    assert_refused(codec.encode(NO_BID) + b"\0", NoBid, "extra")
    assert_refused(codec.encode(NO_BID) * 2, NoBid, "extra")


def nested(levels: int) -> bytes:
    return b"\x81\xa7records" + b"\x91" * (levels - 1) + b"\x90"


def test_nesting_is_bounded() -> None:
    assert_refused(nested(MAX_DEPTH + 1), PeersAnswer, f"nested deeper than {MAX_DEPTH}")
    assert_refused(nested(MAX_DEPTH - 2), PeersAnswer, "Expected")
    assert_refused(b"\x91" * 60_000, PeersAnswer, "PeersAnswer: .")
    assert_refused(b"\x81\xa1a" * 20_000, PeersAnswer, "PeersAnswer: .")


def test_the_items_of_one_container_are_bounded() -> None:
    assert_refused(b"\x81\xa7records" + b"\xdc" + struct.pack(">H", MAX_ITEMS + 1), PeersAnswer, "max_array_len")
    assert_refused(b"\x81\xa7records" + b"\xdd" + struct.pack(">I", 2**32 - 1), PeersAnswer, "max_array_len")
    assert_refused(b"\xdf" + struct.pack(">I", 2**32 - 1), PeersAnswer, "max_map_len")


@pytest.mark.parametrize("empty", [b"\x90", b"\x80"], ids=["arrays", "maps"])
def test_the_containers_of_one_message_are_bounded(empty: bytes) -> None:
    row = b"\xdc" + struct.pack(">H", MAX_ITEMS) + empty * MAX_ITEMS
    assert_refused(b"\x92" + row + row, PeersAnswer, f"more than {MAX_ITEMS} containers")


@pytest.mark.parametrize("header", [b"\xdb", b"\xc6", b"\xc9"], ids=["text", "bytes", "extension"])
def test_a_huge_declared_length_without_data_is_refused(header: bytes) -> None:
    assert_refused(b"\x81\xaacapability" + header + struct.pack(">I", 2**32 - 1), PeersRequest, "PeersRequest: .")


def test_reordered_fields_are_refused() -> None:
    fields = fields_of(NO_BID)
    assert_refused(packed(dict(reversed(fields.items()))), NoBid, "canonical")


def test_a_duplicate_field_is_refused() -> None:
    data = codec.encode(NO_BID)
    entry = b"\xa3job\xc4\x20" + JOB
    assert data[1:].startswith(entry)
    assert_refused(b"\x84" + entry + data[1:], NoBid, "canonical")


def test_a_non_minimal_integer_is_refused() -> None:
    stop = Stop(job=JOB, number=5)
    data = codec.encode(stop)
    assert data.endswith(b"\x05")
    for wide in (b"\xcc\x05", b"\xcd\0\x05", b"\xcf" + bytes(7) + b"\x05", b"\xd0\x05"):
        assert_refused(data[:-1] + wide, Stop, "canonical")


def test_a_float_is_refused_for_an_integer_field() -> None:
    data = codec.encode(Stop(job=JOB, number=5))
    for number in (b"\xca" + struct.pack(">f", 5.0), b"\xcb" + struct.pack(">d", 5.0)):
        assert_refused(data[:-1] + number, Stop, "Stop: .")


def test_non_minimal_headers_are_refused() -> None:
    data = codec.encode(NO_BID)
    assert_refused(b"\xde\0\x03" + data[1:], NoBid, "canonical")
    assert_refused(data[:1] + b"\xd9\x03job" + data[5:], NoBid, "canonical")
    assert_refused(data.replace(b"\xc4\x20", b"\xc5\0\x20", 1), NoBid, "canonical")


@pytest.mark.parametrize(
    ("change", "why"),
    [
        ({"surprise": 1}, "unknown field"),
        ({"job": JOB[:31]}, r"length >= 32 - at `\$\.job`"),
        ({"job": JOB + b"\0"}, r"length <= 32 - at `\$\.job`"),
        ({"job": "j" * 32}, r"\$\.job"),
        ({"job": None}, r"\$\.job"),
        ({"job": [1] * 32}, r"\$\.job"),
        ({"hint": {}}, r"\$\.hint"),
        ({1: 2}, "NoBid: ."),
        ({b"job": JOB}, "NoBid: ."),
        ({"job": float("nan")}, r"\$\.job"),
        ({"job": msgpack.ExtType(5, b"x")}, "NoBid: ."),
        ({"job": msgpack.Timestamp(1)}, "NoBid: ."),
    ],
)
def test_a_field_of_the_wrong_shape_is_named(change: dict[Any, Any], why: str) -> None:
    assert_refused(packed(fields_of(NO_BID) | change), NoBid, why)


@pytest.mark.parametrize("missing", ["job", "hint"])
def test_a_missing_field_is_named(missing: str) -> None:
    assert_refused(packed({k: v for k, v in fields_of(NO_BID).items() if k != missing}), NoBid, missing)


@pytest.mark.parametrize("value", [[], [JOB, JOB], 1, "text", None, b"bytes", True])
def test_a_top_level_value_other_than_a_map_is_refused(value: object) -> None:
    assert_refused(msgpack.packb(value), NoBid, "NoBid: .")


def test_invalid_utf8_is_refused() -> None:
    data = codec.encode(NO_BID)
    assert_refused(data.replace(b"ab", b"\xff\xfe"), NoBid, "utf-8")
    assert_refused(data.replace(b"\xa2ab", b"\xa3\xed\xa0\x80"), NoBid, "utf-8")


@pytest.mark.parametrize("reason", [0, 200, -1, 2**64 - 1, "PRICE", 1.5, True])
def test_an_invalid_enum_value_is_refused(reason: object) -> None:
    fields = fields_of(NO_BID)
    assert_refused(packed(fields | {"reason": reason}), NoBid, r"\$\.reason")


@pytest.mark.parametrize("value", [0, 2**31, 2**64 - 1, True, "5", 5.5])
def test_a_number_out_of_range_or_of_the_wrong_type_is_refused(value: object) -> None:
    assert_refused(packed({"job": JOB, "number": value}), Stop, r"\$\.number")


def test_an_award_with_too_many_bids_is_refused() -> None:
    award = next(message for message in MESSAGES if isinstance(message, Award))
    assert_refused(packed(fields_of(award) | {"bids": [b"bid"] * 1_000}), Award, r"length <= \d+ - at `\$\.bids`")


def test_a_message_cannot_be_changed() -> None:
    with pytest.raises(AttributeError):
        NO_BID.job = run(9)  # type: ignore[misc]


def test_a_long_field_name_is_truncated_in_the_error() -> None:
    fields = fields_of(NO_BID) | {"x" * 60_000: 1}
    with pytest.raises(RemoteError) as caught:
        codec.decode(packed(fields), NoBid, max_bytes=KIB_64)
    assert len(str(caught.value)) < 300


def test_a_heartbeat_round_trips() -> None:
    beat = Heartbeat(sequence=1, sent_at_ms=NOW_MS, since_ms=NOW_MS, shards=1, membership_digest=JOB)
    assert codec.decode(codec.encode(beat), Heartbeat, max_bytes=KIB_64) == beat

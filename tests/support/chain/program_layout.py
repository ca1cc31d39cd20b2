"""The fields of the program's accounts and instructions, by their names in `ledger/program/contracts/layout.h`.

Tests use them to forge bytes that no encoder would write. A field is named like `Roll.length`.
"""

from __future__ import annotations

import re

from cyxnode.ledger.contracts.layout import PROGRAM_PATH

TYPE_BYTES = {"u8": 1, "u16": 2, "u32": 4, "u64": 8, "i64": 8, "Key": 32, "Terms": 140}


def _read_fields() -> dict[str, slice]:
    header = (PROGRAM_PATH.parent / "contracts" / "layout.h").read_text()
    constants = dict(re.findall(r"#define (\w+) (\d+)", header))
    fields = {}
    for body, struct in re.findall(r"typedef struct \{(.*?)\}[^;]* (\w+);", header, re.S):
        for offset, field_type, declarations in re.findall(r"/\*\s+(\d+) \*/ (\w+) ([^;]+);", body):
            start = int(offset)
            for name, count in re.findall(r"(\w+)(?:\[(\w+)\])?", declarations):
                stop = start + TYPE_BYTES[field_type] * int(constants.get(count, count or 1))
                fields[f"{struct}.{name}"] = slice(start, stop)
                start = stop
    return fields


FIELDS = _read_fields()


def offset_of(field: str) -> int:
    return FIELDS[field].start


def with_field(data: bytes, field: str, value: int | bytes) -> bytes:
    """Return the bytes of an account or an instruction with one field replaced."""
    span = FIELDS[field]
    size = span.stop - span.start
    encoded = value.to_bytes(size, "little") if isinstance(value, int) else value
    assert len(encoded) == size and len(data) >= span.stop
    return data[: span.start] + encoded + data[span.stop :]


def with_key(place: bytes, number: int) -> bytes:
    """Return a copy of a juror registry's entry for a made-up key."""
    return with_field(place, "Place.key", number.to_bytes(32, "big"))

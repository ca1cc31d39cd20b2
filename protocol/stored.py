"""The tolerant codec of stored records, and the check of a store's format version (docs/guides/upgrading.md).

A record is a MessagePack map. A field that is missing takes its default and a field that is unknown is skipped, so a
field with a default can be added without a migration. Any other change raises the format version of its store. Signed
messages use the strict `envelope.codec` instead.
"""

from __future__ import annotations

from typing import TypeVar

import msgspec

from .errors import DamagedRecord, LocalError

T = TypeVar("T")
FIRST_RELEASE = "0.1.0"  # its formats have no version, and readers of their own


def encode(record: msgspec.Struct) -> bytes:
    return msgspec.msgpack.encode(record)


def decode(data: bytes, kind: type[T], description: str) -> T:
    """Read a record that this program wrote earlier. `description` names it in the DamagedRecord error."""
    try:
        return msgspec.msgpack.decode(data, type=kind)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise DamagedRecord(description, error) from None


def refuse_newer(description: str, stored_version: int, supported_version: int, *, field: str) -> None:
    """Raise LocalError if a later release wrote `description`. Call it before anything is written there."""
    if stored_version > supported_version:
        text = (
            f"{description} has format version {stored_version}, and this cyxnode "
            f"reads up to version {supported_version}"
        )
        raise LocalError(f"{text}; it was left unchanged", field=field, fix="update cyxnode")

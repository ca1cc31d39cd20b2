"""The pieces that every instruction is made of: account entries, keys, packed numbers."""

from __future__ import annotations

import struct

from solders.instruction import AccountMeta
from solders.pubkey import Pubkey

from ...protocol.errors import LocalError
from ...protocol.limits.shared import ID_BYTES


def meta(key: Pubkey, *, writable: bool = False, signer: bool = False) -> AccountMeta:
    """Return an instruction's account entry, which is read-only and unsigned by default."""
    return AccountMeta(key, is_signer=signer, is_writable=writable)


def key_bytes(value: bytes, field: str) -> bytes:
    """Return `value` if it has 32 bytes, and otherwise raise LocalError for `field`."""
    if len(value) != ID_BYTES:
        raise LocalError(f"has {len(value)} bytes, not {ID_BYTES}", field=field, fix="pass the raw 32 bytes")
    return value


def pack(layout: str, *values: int | bytes) -> bytes:
    """Pack instruction data with a struct layout. Raises LocalError if a number is out of range."""
    try:
        return struct.pack(layout, *values)
    except struct.error as error:
        raise LocalError(
            f"a number is out of range: {error}", field="instruction", fix="use a smaller number"
        ) from None

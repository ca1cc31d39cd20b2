"""Decodes the Clock and SlotHashes sysvars."""

from __future__ import annotations

import struct

from ...protocol.errors import ChainUnreachable
from ...protocol.limits.shared import SLOT_HASHES_MAX

_CLOCK = struct.Struct("<QqQQq")


def read_clock(data: bytes) -> tuple[int, int]:
    """Return the slot and the Unix time in seconds from the Clock sysvar's data."""
    if len(data) < _CLOCK.size:
        raise ChainUnreachable("the Clock sysvar is unreadable")
    slot, _, _, _, unix_s = _CLOCK.unpack_from(data)
    return slot, unix_s


def find_slot_hash(data: bytes, slot: int) -> bytes | None:
    """Look a slot up in SlotHashes: u64 count, then (u64 slot, 32-byte hash), newest first."""
    if len(data) < 8:
        raise ChainUnreachable("the SlotHashes sysvar is unreadable")
    count = min(int.from_bytes(data[:8], "little"), SLOT_HASHES_MAX, (len(data) - 8) // 40)
    for offset in range(8, 8 + 40 * count, 40):
        if int.from_bytes(data[offset : offset + 8], "little") == slot:
            return data[offset + 8 : offset + 40]
    return None

"""The record that a private chain keeps of each time that it was restored from a backup."""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from hashlib import sha256
from typing import NamedTuple

RESTORES_ADDRESS = sha256(b"cyx/restores").digest()
"""The account with the records. Nobody has its key, so only the chain's operator can write to it."""
RESTORES_KEPT = 32
_LAYOUT = struct.Struct("<QQI")


class Restore(NamedTuple):
    """A range of slots that the chain has skipped. Whatever happened in them is lost."""

    first_lost_slot: int
    resumed_slot: int
    backup_unix_s: int

    def __str__(self) -> str:
        backup_time = datetime.fromtimestamp(self.backup_unix_s, UTC)
        return f"the network's chain was restored from a backup of {backup_time:%Y-%m-%d %H:%M} UTC"


def restore_that_lost(restores: Iterable[Restore], slot: int) -> Restore | None:
    """Return the restore that may have undone what happened in `slot`, if there is one."""
    return next((restore for restore in restores if restore.first_lost_slot <= slot < restore.resumed_slot), None)


def encode_restores(restores: Sequence[Restore]) -> bytes:
    return b"".join(_LAYOUT.pack(*restore) for restore in restores[-RESTORES_KEPT:])


def decode_restores(data: bytes) -> tuple[Restore, ...]:
    """Decode the account's complete records, oldest first."""
    count = min(RESTORES_KEPT, len(data) // _LAYOUT.size)
    return tuple(map(Restore._make, _LAYOUT.iter_unpack(data[: count * _LAYOUT.size])))

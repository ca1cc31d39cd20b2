"""Reads whether a buyer has cancelled a contract, without the network services that `records.py` imports."""

from __future__ import annotations

import msgspec

from ...protocol import stored
from ...protocol.errors import DamagedRecord
from ...protocol.ports.machine import Journal
from ...protocol.units import JobId

CONTRACTS_PREFIX = b"case/"


class _Cancellation(msgspec.Struct, frozen=True):
    cancelled: bool = False  # the field of `StoredContract`


def is_cancelled(journal: Journal, job: JobId) -> bool:
    value = journal.get(CONTRACTS_PREFIX + job)
    try:
        return bool(value and stored.decode(value, _Cancellation, "a contract's record").cancelled)
    except DamagedRecord:  # The command that follows the job reports it.
        return False

"""Removes old contract records from the journal, in the background.

Neither a start nor a job ever waits for a pass over all records, so a journal may hold any number of them.
"""

from __future__ import annotations

from collections.abc import Callable

import structlog
import trio

from ...protocol.errors import DamagedRecord
from ...protocol.ports.machine import Journal
from ...protocol.units import JobId

RECORDS = b"case/"
LAST_PRUNED = b"pruned-at"
FORMER_OPINIONS = b"juror/", b"pruning/"  # by which a juror of an earlier release avoided signing twice
PRUNE_INTERVAL_MS = 3_600_000
log = structlog.get_logger()


def is_due(journal: Journal, now_ms: int) -> bool:
    """True once an hour, for one of the programs that share the journal."""
    with journal.exclusive():
        if 0 <= now_ms - _time(journal.get(LAST_PRUNED)) < PRUNE_INTERVAL_MS:
            return False
        journal.note(LAST_PRUNED, now_ms.to_bytes(8, "big"))
    return True


async def prune(journal: Journal, has_expired: Callable[[JobId, bytes], bool]) -> None:
    """`has_expired` is given each contract record. Job ids are hashes, so each first byte is an even share of them."""
    for share in (bytes([first]) for first in range(256)):
        with journal.exclusive():
            _prune_records(journal, share, has_expired)
        await trio.lowlevel.checkpoint()


def _prune_records(journal: Journal, share: bytes, has_expired: Callable[[JobId, bytes], bool]) -> None:
    """A damaged one stays, since it may be about money."""
    for key, value in list(journal.items(RECORDS + share)):
        try:
            if has_expired(JobId(key.removeprefix(RECORDS)), value):
                journal.note(key, b"")
        except DamagedRecord as error:
            log.warning("a stored record is corrupted", cause=str(error))
    for prefix in FORMER_OPINIONS:
        for key, _ in list(journal.items(prefix + share)):
            journal.note(key, b"")


def _time(value: bytes | None) -> int:
    return int.from_bytes(value or b"", "big")

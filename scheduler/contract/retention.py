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
METRICS_PAGES = b"metrics/"  # A worker's metrics log, by job and page number.
LAST_PRUNED = b"pruned-at"
FORMER_OPINIONS = b"juror/", b"pruning/"  # Jurors of older releases used these keys to avoid signing twice.
PRUNE_INTERVAL_MS = 3_600_000
log = structlog.get_logger()


def is_due(journal: Journal, now_ms: int) -> bool:
    """Return whether to prune now. This is true once an hour, for only one of the processes that share the journal."""
    with journal.exclusive():
        if 0 <= now_ms - _decode_time(journal.get(LAST_PRUNED)) < PRUNE_INTERVAL_MS:
            return False
        journal.note(LAST_PRUNED, now_ms.to_bytes(8, "big"))
    return True


async def prune(journal: Journal, has_expired: Callable[[JobId, bytes], bool]) -> None:
    """Delete the contract records for which `has_expired` is true.

    The work is split by the first byte of the job id. Ids are hashes, so the 256 batches are about equal in size.
    """
    for id_prefix in (bytes([first_byte]) for first_byte in range(256)):
        with journal.exclusive():
            _prune_records(journal, id_prefix, has_expired)
        await trio.lowlevel.checkpoint()


def _prune_records(journal: Journal, id_prefix: bytes, has_expired: Callable[[JobId, bytes], bool]) -> None:
    """Prune one batch of records. Corrupted records are kept, since they may concern money."""
    for key, value in list(journal.items(RECORDS + id_prefix)):
        try:
            job = JobId(key.removeprefix(RECORDS))
            if has_expired(job, value):
                for page_key, _ in list(journal.items(METRICS_PAGES + job)):
                    journal.note(page_key, b"")
                journal.note(key, b"")
        except DamagedRecord as error:
            log.warning("a stored record is corrupted", cause=str(error))
    for prefix in FORMER_OPINIONS:
        for key, _ in list(journal.items(prefix + id_prefix)):
            journal.note(key, b"")


def _decode_time(value: bytes | None) -> int:
    return int.from_bytes(value or b"", "big")

"""Removes old contract records and their results, in the background.

A worker keeps a paid result until its buyer has it (`kept_results.py`). A juror keeps its copy for a week, and then
caches it until the buyer has released the contract's account. A record stays as long as its result does.

Nothing of a contract expires while it is open at its worker, however long it is queued, paused or switched off.

Neither a start nor a job ever waits for pruning, so a journal may hold any number of them.
"""

from __future__ import annotations

from contextlib import suppress

import structlog
import trio

from ...protocol.errors import DamagedRecord, DiskFull, LocalError, RemoteError
from ...protocol.limits.deal import UNFETCHED_KEPT_MS
from ...protocol.ports.machine import Journal
from ...protocol.units import JobId
from ..wire.supervision import supervised
from .kept_results import KeptResults
from .records import PREFIX, ContractStore, StoredContract
from .watcher import NO_JOB

RECORDS = PREFIX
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


def start_pruning(records: ContractStore) -> None:
    """Start a pass over all records, if one is due.

    No blob expires during the pass, since a machine that was off for a week may hold expired blobs that are needed.
    """
    party = records.chain.party
    with suppress(LocalError):  # a full disk
        if is_due(party.journal, party.wire.clock.unix_ms()):
            records.data.store.pause_expiry(paused=True)
            party.nursery.start_soon(supervised, NO_JOB, _prune, records)


async def prune_periodically(records: ContractStore) -> None:
    """Prune until cancelled, so that an idle node also deletes what has expired."""
    while True:
        await trio.sleep(PRUNE_INTERVAL_MS / 1_000)
        start_pruning(records)


async def _prune(records: ContractStore) -> None:
    """Delete the expired records, and let their results expire. Corrupted records stay, since they may concern money.

    The work is split by the first byte of the job id. Ids are hashes, so the 256 batches are about equal in size.
    """
    journal = records.chain.party.journal
    me = records.chain.party.me
    try:
        for id_prefix in (bytes([first_byte]) for first_byte in range(256)):
            batch = list(journal.items(RECORDS + id_prefix))
            for key, value in batch:
                job = JobId(key.removeprefix(RECORDS))
                try:
                    record = records.decode(job, value)
                    if record.worker == me and not records.holds_inputs(job):
                        with suppress(DiskFull):  # The rest of the pass may free space.
                            await KeptResults(records).review(job, record)
                    if await _has_expired(records, job, record) and _delete(journal, job, value):
                        _stop_caching(records, record)
                except (DamagedRecord, RemoteError) as error:
                    log.warning("a stored record is corrupted", cause=str(error))
            opinion_keys = [key for prefix in FORMER_OPINIONS for key, _ in journal.items(prefix + id_prefix)]
            for key in opinion_keys:
                journal.note(key, b"")
            if batch or opinion_keys:
                await trio.lowlevel.checkpoint()
    finally:
        records.data.store.pause_expiry(paused=False)


def _stop_caching(records: ContractStore, record: StoredContract) -> None:
    if record.requester != records.chain.party.me and record.script is None:
        for cid in record.result_blobs:
            records.data_for(record).blobs.unspare(cid)


async def _has_expired(records: ContractStore, job: JobId, record: StoredContract) -> bool:
    """Return whether a record may be deleted.

    A record in use is kept, since it may have passed its expiry time while the machine was suspended.
    """
    chain = records.chain
    now_ms = chain.party.wire.clock.unix_ms()
    is_buyer = record.requester == chain.party.me
    if is_buyer and not record.closed:
        return record.until_ms + UNFETCHED_KEPT_MS < now_ms
    if (
        record.until_ms >= now_ms
        or records.is_in_use(job)
        or records.holds_inputs(job)
        or KeptResults(records).is_kept(job)
    ):
        return False
    if record.worker == chain.party.me and (contract := await chain.recent(job)) and not contract.closed:
        records.hold_inputs(job)
        return False
    if is_buyer or not (record.all_claims or record.script):
        return True
    blobs = records.data_for(record).blobs
    has_blobs = any(blobs.size(cid) is not None for cid in record.result_blobs)
    if record.script is not None:
        is_uncollected = record.script.starts and not record.script.result
        return not (has_blobs or is_uncollected)
    if not has_blobs:
        return True
    contract = await chain.recent(job)
    return contract is None or (contract.closed and not contract.paid_units)


def _delete(journal: Journal, job: JobId, value: bytes) -> bool:
    """Delete a record with its metrics log, unless it has changed since it was read. Return whether it was deleted."""
    with journal.exclusive():
        if journal.get(RECORDS + job) != value:
            return False
        for page_key, _ in list(journal.items(METRICS_PAGES + job)):
            journal.note(page_key, b"")
        journal.note(RECORDS + job, b"")
    return True


def _decode_time(value: bytes | None) -> int:
    return int.from_bytes(value or b"", "big")

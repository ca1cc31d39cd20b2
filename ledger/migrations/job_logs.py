"""Journal version 5: stores as fields what the job logs of releases up to 0.7.0 only implied.

| Up to | Was stored as | Becomes |
|---|---|---|
| 0.4.0 | The text of a stage | `Reached.complete` and `Reached.unverified` |
| 0.5.0 | The last stage, and the stages before it | `Reached.outcome` |
| 0.7.0 | A cancellation in the job's plan, or in its contract's record | A `Stop` |

A damaged record stays as it is, and the command that reads it reports it.
"""

from __future__ import annotations

from contextlib import suppress

import msgspec
from msgspec.structs import replace

from ...protocol import stored
from ...protocol.errors import DamagedRecord
from ...protocol.ports.machine import Journal
from ...scheduler.buyer.log import stops
from ...scheduler.buyer.log.job_log import NUMBER_BYTES, PLACE_BYTES, RECORDS, JobLog, read_job_log
from ...scheduler.buyer.log.phases import EARLY_STOP, JobPhase, Outcome
from ...scheduler.contract.events import Reached, Record
from ...scheduler.contract.record_keys import CONTRACTS_PREFIX

# These are the keys and texts in users' journals. They stay as they are when today's are changed.
_PLANS = b"plan/"
_COMPLETE = "accepted and paid"
_UNVERIFIED_PREFIX = "the claim was paid unverified"


class _EarlierStop(msgspec.Struct, frozen=True):
    outcome: Outcome | None = None
    reason: str = ""


class _StopFields(msgspec.Struct, frozen=True):
    stop: _EarlierStop | None = None  # of a plan
    cancelled: bool = False  # of a contract's record, which gave no reason


def fill_in_job_logs(journal: Journal) -> dict[bytes, bytes | None]:
    """Migrate a copy of a journal in memory, and return the records that have changed."""
    before = dict(journal.items(b""))
    keys = [key for key, _ in journal.items(RECORDS) if len(key) == len(RECORDS) + NUMBER_BYTES + PLACE_BYTES]
    for key in keys:
        _set_flags(journal, key)
    for number in sorted({int.from_bytes(key[len(RECORDS) : -PLACE_BYTES], "big") for key in keys}):
        with suppress(DamagedRecord):
            if (job_log := read_job_log(journal, number)) is not None:
                _name_outcome(job_log)
                _store_stop(job_log)
    return {key: value for key, value in journal.items(b"") if before.get(key) != value}


def _read_stage(journal: Journal, key: bytes) -> tuple[int, Reached] | None:
    with suppress(DamagedRecord):
        record = stored.decode(journal.get(key) or b"", Record, "a record of a job")
        if isinstance(record.fact, Reached):
            return record.at_ms, record.fact
    return None


def _set_flags(journal: Journal, key: bytes) -> None:
    if (entry := _read_stage(journal, key)) is None or entry[1].facts is not None:
        return
    at_ms, stage = entry
    if stage.detail == _COMPLETE:
        journal.put(key, stored.encode(Record(at_ms, replace(stage, complete=True))))
    elif stage.detail.startswith(_UNVERIFIED_PREFIX):
        journal.put(key, stored.encode(Record(at_ms, replace(stage, unverified=True))))


def _name_outcome(job_log: JobLog) -> None:
    """Store the outcome in the last stage, if it is not the usual one of the job's phase."""
    if job_log.archived is not None:
        return
    if job_log.phase in (JobPhase.SETTLED, JobPhase.CANCELLED) and EARLY_STOP in job_log.stages:
        outcome = Outcome.STOPPED_EARLY
    elif job_log.phase is JobPhase.SETTLED and job_log.shortcoming and not job_log.is_conversation:
        outcome = Outcome.FAILED
    else:
        return
    place = job_log.moves[-1][0]
    key = RECORDS + job_log.number.to_bytes(NUMBER_BYTES, "big") + place.to_bytes(PLACE_BYTES, "big")
    if (entry := _read_stage(job_log.journal, key)) is not None and not entry[1].outcome:
        job_log.journal.put(key, stored.encode(Record(entry[0], replace(entry[1], outcome=outcome))))


def _store_stop(job_log: JobLog) -> None:
    if job_log.ended and job_log.phase is not JobPhase.CANCELLED:
        return
    if (earlier := _earlier_stop(job_log)) is None:
        return
    if earlier.outcome is not None:
        stop = stops.Stop(earlier.outcome, earlier.reason)
    elif EARLY_STOP in job_log.stages:
        stop = stops.Stop(Outcome.STOPPED_EARLY, job_log.details.get(EARLY_STOP, ""))
    else:
        stop = stops.CANCELLED
    stops.store_stop(job_log.journal, job_log.number, replace(stop, is_delivered=job_log.ended))


def _earlier_stop(job_log: JobLog) -> _EarlierStop | None:
    keys = [_PLANS + job_log.number.to_bytes(NUMBER_BYTES, "big")]
    keys += [] if job_log.job is None else [CONTRACTS_PREFIX + job_log.job]
    for value in filter(None, map(job_log.journal.get, keys)):
        with suppress(DamagedRecord):
            fields = stored.decode(value, _StopFields, "a record of a job")
            if fields.stop is not None or fields.cancelled:
                return fields.stop or _EarlierStop()
    return None

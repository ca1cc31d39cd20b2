"""Migrates what release 0.1.0 wrote into a journal.

A later release may have opened the journal since and added jobs, so each job is recognised by its own records. It keeps
its number and id. Its old records move unchanged into one `ArchivedJob`, beside the few that today's code needs.
Keys that only the committee protocol used (`kept/`, `nonce/`, `open/`, `run/`, `signed/`) stay as they are.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress

from ...protocol import stored
from ...protocol.errors import DamagedRecord
from ...protocol.stored import FIRST_RELEASE
from ...protocol.units import format_cyx
from ...scheduler.buyer.log.archived import ArchivedJob
from ...scheduler.buyer.log.job_log import NUMBER_BYTES, PLACE_BYTES, RECORDS, archive_key
from ...scheduler.buyer.log.phases import FINAL, JobPhase
from ...scheduler.contract import events
from ...scheduler.legacy.first_release import JobEvidence, OldJob
from ...scheduler.peers import known
from ..contracts.layout import FIRST_LOCAL_PROGRAM_ID

FIRST_RELEASE_KEY = b"first-release"  # set in a journal that release 0.1.0 has written
_FIRST_RELEASE_KEYS = re.compile(rb"peers/\d{5}\Z|kept/|nonce/|open/|run/|signed/")
_FIRST_RELEASE_JOB = re.compile(
    rb"\x82\xa5at_ms.{1,9}\xa4fact.(?:\xa4fact\xa5moved|\xa4fact\xa6placed.*\xa1k[\x00-\x07]\xa7wait_ms)", re.S
)
PLACED_AT = 1
NAMED_AT = 2
_PHASES = {phase.value: phase for phase in FINAL}  # every other state counts as `failed` today


def is_of_first_release(key: bytes, value: bytes) -> bool:
    """Return whether only release 0.1.0 writes such a record: an empty one, an old key, or an old job record."""
    if key.startswith(b"job/") and _FIRST_RELEASE_JOB.match(value):
        return True
    return not value or _FIRST_RELEASE_KEYS.match(key) is not None


def migrate_first_release(database: Iterable[tuple[bytes, bytes]]) -> dict[bytes, bytes | None]:
    """Return the changes that migrate a journal, or none if release 0.1.0 never wrote to it.

    The records themselves are inspected, because 0.1.0 and 0.2.0 both stored no version and may have shared a journal.
    """
    if not any(is_of_first_release(key, value) for key, value in database):
        return {}
    return _changes(database)


def _changes(records: Iterable[tuple[bytes, bytes]]) -> dict[bytes, bytes | None]:
    """Return all changes to a journal with these records, to be written as one atomic batch."""
    changes: dict[bytes, bytes | None] = {FIRST_RELEASE_KEY: FIRST_RELEASE.encode()}
    jobs = defaultdict[int, dict[int, bytes]](dict)
    old_job_numbers = set[int]()
    peers = dict[bytes, known.KnownPeer]()
    for key, value in records:
        if not value:  # how that release deleted a key
            changes[key] = None
        elif key.startswith(RECORDS):
            number = int.from_bytes(key[len(RECORDS) : -PLACE_BYTES], "big")
            jobs[number][int.from_bytes(key[-PLACE_BYTES:], "big")] = value
            if is_of_first_release(key, value):
                old_job_numbers.add(number)
        elif key.startswith(known.PREFIX):
            with suppress(DamagedRecord):  # it stays, and is dropped with a warning when the peers are loaded
                peer = stored.decode(value, known.KnownPeer, "a known peer")
                peers[peer.node] = max(peer, peers.get(peer.node, peer), key=lambda entry: entry.seen_at_ms)
                changes[key] = None
    changes |= {known.PREFIX + node: stored.encode(peer) for node, peer in peers.items()}
    for number in old_job_numbers:
        changes |= {record_key(number, index): None for index in jobs[number]}
        changes |= _todays_records(number, OldJob.read(jobs[number]))
    return changes


def record_key(number: int, index: int) -> bytes:
    return RECORDS + number.to_bytes(NUMBER_BYTES, "big") + index.to_bytes(PLACE_BYTES, "big")


def archived_record(job: OldJob) -> bytes:
    phase = _PHASES.get(job.state, JobPhase.FAILED)
    cost = JobEvidence(job).cost
    return stored.encode(
        ArchivedJob(phase=phase, since_ms=job.since_ms, cause=reason(job), cost=cost, records=job.records)
    )


def reason(job: OldJob) -> str:
    """Return why a job ended, or an empty string for an ordinary success."""
    if job.ended:
        cause = job.moves[-1][2].cause
        return "" if (job.state, cause) == ("settled", "OK") else cause
    if job.job is None:
        return f"release {FIRST_RELEASE} stopped before it funded this job; nothing was paid: submit it again"
    escrow = f"its escrow of {format_cyx(job.budget)} CYX"
    return f"release {FIRST_RELEASE} left this job unfinished, and the chain has not yet told how {escrow} ended"


def _todays_records(number: int, job: OldJob) -> dict[bytes, bytes]:
    records = {archive_key(number): archived_record(job)}
    if (order := job.placed) is not None:
        placed_event = events.Placed(kind=order.kind, what=order.what, price_limit=job.budget, results=order.results)
        records[record_key(number, PLACED_AT)] = stored.encode(events.Record(job.placed_at_ms, placed_event))
    if job.job is not None:
        genesis, program = (
            (job.funded.genesis, job.funded.program) if job.funded else (bytes(32), FIRST_LOCAL_PROGRAM_ID)
        )
        named_event = events.Named(genesis=genesis, program=program, job=job.job)
        records[record_key(number, NAMED_AT)] = stored.encode(events.Record(job.stages["named"], named_event))
    return records

"""Keeps a provider's queue in its journal: the waiting jobs, each home's last turn, and why contracts were closed."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

import msgspec
import structlog

from ....common.records import reporting_damage
from ....protocol import stored
from ....protocol.causes import shortened
from ....protocol.errors import DamagedRecord, LocalError
from ....protocol.messages.queue import QueueEnding
from ....protocol.order import decode_order
from ....protocol.ports.machine import Clock, Journal
from ....protocol.units import JobId, JobKind, NodeId, base58

JOBS = b"queue/job/"
TURNS = b"queue/turn/"
ENDINGS = b"queue/ending/"
ENDINGS_KEPT_MS = 365 * 86_400_000
log = structlog.get_logger()


class StoredJob(msgspec.Struct, frozen=True):
    """A job that has not passed its trial yet. Its order is in the contract's record."""

    award: bytes  # The envelope, which contains the announcement and our bid.
    arrival: int
    had_turn: bool = False


class StoredEnding(msgspec.Struct, frozen=True):
    """The reason why this node closed a contract."""

    buyer: bytes
    kind: JobKind
    ending: QueueEnding
    reason: str
    at_ms: int
    validation_micro: int | None = None


class QueueStore:
    """Reads and writes the queue's records. `last_turns` has the number of each home's latest turn."""

    def __init__(self, journal: Journal, clock: Clock) -> None:
        self._journal = journal
        self.clock = clock
        self.last_turns = {
            key.removeprefix(TURNS).decode(): int.from_bytes(value, "big") for key, value in journal.items(TURNS)
        }

    def count_turn(self, home: str, job: JobId) -> None:
        """Record that a home's job has got a slot."""
        self.last_turns[home] = 1 + max(self.last_turns.values(), default=0)
        with suppress(LocalError):  # With a full disk, the order holds until the next restart.
            self._journal.note(TURNS + home.encode(), self.last_turns[home].to_bytes(8, "big"))
            if value := self._journal.get(JOBS + job):
                self.save(job, msgspec.structs.replace(_decode_job(job, value), had_turn=True))

    def save(self, job: JobId, stored_job: StoredJob) -> None:
        self._journal.put(JOBS + job, stored.encode(stored_job))

    def delete(self, job: JobId) -> None:
        self._journal.put(JOBS + job, b"")

    def jobs(self) -> Iterator[tuple[JobId, StoredJob]]:
        for key, value in list(self._journal.items(JOBS)):
            job = JobId(key.removeprefix(JOBS))
            try:
                yield job, _decode_job(job, value)
            except DamagedRecord as error:
                log.warning("a stored record is corrupted", cause=str(error))

    def save_ending(
        self, job: JobId, buyer: NodeId, order: bytes, ending: QueueEnding, reason: str, validation_micro: int | None
    ) -> None:
        kind = decode_order(order).kind if order else "train"
        record = StoredEnding(buyer, kind, ending, shortened(reason), self.clock.unix_ms(), validation_micro)
        self._journal.put(ENDINGS + job, stored.encode(record))

    def ending(self, job: JobId) -> StoredEnding | None:
        value = self._journal.get(ENDINGS + job)
        with reporting_damage():
            return stored.decode(value, StoredEnding, f"the ending of contract {base58(job)}") if value else None
        return None

    def prune_endings(self) -> None:
        for key, _ in list(self._journal.items(ENDINGS)):
            record = self.ending(JobId(key.removeprefix(ENDINGS)))
            if record is None or record.at_ms + ENDINGS_KEPT_MS < self.clock.unix_ms():
                self._journal.note(key, b"")


def _decode_job(job: JobId, value: bytes) -> StoredJob:
    return stored.decode(value, StoredJob, f"the queue's record of contract {base58(job)}")

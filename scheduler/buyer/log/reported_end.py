"""What a worker has said about the end of a job whose result is not fetched yet.

It is stored so that the outcome stays known while that worker is off. It is only shown: fetching the result checks the
paid claims, and their outcome replaces this one.
"""

from __future__ import annotations

from contextlib import suppress

import msgspec

from ....protocol import stored
from ....protocol.errors import DamagedRecord, LocalError
from ....protocol.ports.machine import Journal
from .phases import Outcome

PREFIX = b"job-reported-end/"


class ReportedEnd(msgspec.Struct, frozen=True):
    outcome: Outcome
    reason: str = ""
    validation_micro: int | None = None  # the validation loss of the result


def read_reported_end(journal: Journal, job: bytes) -> ReportedEnd | None:
    with suppress(DamagedRecord):  # The worker is asked again.
        if value := journal.get(PREFIX + job):
            return stored.decode(value, ReportedEnd, "a worker's report")
    return None


def write_reported_end(journal: Journal, job: bytes, end: ReportedEnd) -> None:
    with suppress(LocalError):  # With a full disk, the worker is asked again.
        journal.note(PREFIX + job, stored.encode(end))

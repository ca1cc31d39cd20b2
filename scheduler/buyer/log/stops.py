"""The one record of a buyer's decision to end a job early. Any process of the identity may write it.

The record is written before anybody is told, and stays as long as the job's log. The process that follows the job reads
it before each decision, and `stop_delivery.py` passes it on if that process is suspended or gone.

A follower is also told through a file, which works on a full disk too.
"""

from __future__ import annotations

from collections.abc import Iterator

import msgspec
from msgspec.structs import replace

from ....protocol import stored
from ....protocol.errors import DamagedRecord
from ....protocol.ports.machine import Journal
from .phases import Outcome

PREFIX = b"job-stop/"
NUMBER_BYTES = 8


class Stop(msgspec.Struct, frozen=True):
    """Why a job is to end before its work is done. UNSOLD means that it has not started within its `wait`."""

    outcome: Outcome
    reason: str = ""
    is_delivered: bool = False  # The worker or the chain knows, so the job stops without any process of its buyer.


CANCELLED = Stop(Outcome.CANCELLED)


def read_stop(journal: Journal, number: int) -> Stop | None:
    value = journal.get(_key(number))
    return _decode(value) if value else None


def store_stop(journal: Journal, number: int, stop: Stop = CANCELLED) -> None:
    """Store a job's stop durably, unless it has one: only the first reason counts."""
    with journal.exclusive():
        if not journal.get(_key(number)):
            journal.put(_key(number), stored.encode(stop))


def mark_delivered(journal: Journal, number: int) -> None:
    if (stop := read_stop(journal, number)) is not None and not stop.is_delivered:
        journal.note(_key(number), stored.encode(replace(stop, is_delivered=True)))


def undelivered_stops(journal: Journal) -> Iterator[int]:
    """Yield the numbers of the jobs whose workers may not know that they are to stop."""
    for key, value in list(journal.items(PREFIX)):
        if not _decode(value).is_delivered:
            yield int.from_bytes(key.removeprefix(PREFIX), "big")


def forget_stop(journal: Journal, number: int) -> None:
    journal.note(_key(number), b"")


def _decode(value: bytes) -> Stop:
    try:
        return stored.decode(value, Stop, "the record of a job's cancellation")
    except DamagedRecord:  # Only its reason is lost.
        return CANCELLED


def _key(number: int) -> bytes:
    return PREFIX + number.to_bytes(NUMBER_BYTES, "big")

"""Stores which instalments of a contract the buyer has signed for, so that no worker can pass them off as verified.

They are kept outside the job's log, because any process may sign while another one follows the job.
"""

from __future__ import annotations

from collections.abc import Iterable

from ....protocol.ports.machine import Journal

PREFIX = b"accepted/"
UNITS_BYTES = 4


def write_accepted(journal: Journal, job: bytes, totals: Iterable[int]) -> None:
    """Durably record signatures, each given as the contract's paid units after its instalment."""
    for units in totals:
        journal.put(PREFIX + job + units.to_bytes(UNITS_BYTES, "big"), b"\x01")


def read_accepted(journal: Journal, job: bytes) -> frozenset[int]:
    return frozenset(int.from_bytes(key[-UNITS_BYTES:], "big") for key, _ in journal.items(PREFIX + job))


def forget_accepted(journal: Journal, job: bytes) -> None:
    for key, _ in list(journal.items(PREFIX + job)):
        journal.note(key, b"")

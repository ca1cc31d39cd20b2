"""Stores the command line of each script job, which only its buyer's own views show.

It is not part of the submission's record, because it can be long, and because a gateway shows that record to guests.
"""

from __future__ import annotations

from contextlib import suppress

import msgspec

from ....protocol import stored
from ....protocol.errors import DamagedRecord
from ....protocol.ports.machine import Journal

PREFIX = b"job-command/"
NUMBER_BYTES = 8


class StoredCommand(msgspec.Struct, frozen=True):
    """The fields of an order that tell the runs of one script apart. Secrets are in no order."""

    command: tuple[str, ...]
    variables: tuple[tuple[str, str], ...] = ()
    recipe: bytes = b""  # see `extensions/scripts/buyer/recipe.py`


def write_command(journal: Journal, number: int, command: StoredCommand) -> None:
    """Store the command of the job log with this number. Raises LocalError if the disk is full."""
    journal.note(_key(number), stored.encode(command))


def read_command(journal: Journal, number: int) -> StoredCommand | None:
    """Return a job's command, or None if release 0.7.0 has submitted it or the record is damaged."""
    if value := journal.get(_key(number)):
        with suppress(DamagedRecord):
            return stored.decode(value, StoredCommand, "a script's command")
    return None


def forget_command(journal: Journal, number: int) -> None:
    if journal.get(_key(number)):
        journal.note(_key(number), b"")


def _key(number: int) -> bytes:
    return PREFIX + number.to_bytes(NUMBER_BYTES, "big")

"""Stores which steps of each claim were drawn for verification, and which jurors approved it.

A contract shows the draw only while its claim is open, and a receipt does not hold it. A buyer therefore knows the
drawn steps only of the claims that it has seen open. These records are only displayed; no decision depends on them.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from ....protocol import stored
from ....protocol.errors import DamagedRecord
from ....protocol.evidence.verification import Basis
from ....protocol.ports.machine import Journal

PREFIX = b"checks/"


class ClaimCheck(msgspec.Struct, frozen=True, kw_only=True):
    """What the buyer knows about the verification of one claim. Steps count from 1, over the whole job."""

    first_step: int
    last_step: int
    seed: bytes = b""
    drawn_steps: tuple[int, ...] = ()
    """Known once the claim is downloaded, because one that ends a job early charges more steps than it has."""
    jury: tuple[bytes, ...] = ()
    basis: Basis | None = None  # None until the claim is paid and downloaded
    approvers: tuple[bytes, ...] = ()
    is_confirmed: bool = False
    """Whether the approvers were read from the chain. Otherwise, only their signatures were checked."""


def write_check(journal: Journal, job: bytes, digest: bytes, check: ClaimCheck) -> None:
    """Store a claim's record. Raises LocalError if the disk is full."""
    journal.note(PREFIX + job + digest, stored.encode(check))


def read_checks(journal: Journal, job: bytes, on_damage: Callable[[DamagedRecord], None]) -> dict[bytes, ClaimCheck]:
    """Return a contract's readable records by the digests of their claims."""
    checks = {}
    for key, value in journal.items(PREFIX + job):
        try:
            checks[key.removeprefix(PREFIX + job)] = stored.decode(value, ClaimCheck, "the jurors of a claim")
        except DamagedRecord as error:
            on_damage(error)
    return checks


def forget_checks(journal: Journal, job: bytes) -> None:
    for key, _ in list(journal.items(PREFIX + job)):
        journal.note(key, b"")

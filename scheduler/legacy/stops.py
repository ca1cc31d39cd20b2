"""Reads a cancellation of releases up to 0.7.0, which stored it in the job's plan and in its contract's record."""

from __future__ import annotations

from contextlib import suppress

import msgspec

from ...protocol import stored
from ...protocol.errors import DamagedRecord
from ...protocol.ports.machine import Journal
from ...protocol.units import JobId
from ..contract.record_keys import CONTRACTS_PREFIX

_PLANS = b"plan/"


class EarlierStop(msgspec.Struct, frozen=True):
    outcome: str = ""  # Empty in a contract's record, which gave no reason.
    reason: str = ""


class _Fields(msgspec.Struct, frozen=True):
    stop: EarlierStop | None = None  # of a plan
    cancelled: bool = False  # of a contract's record


def earlier_stop(journal: Journal, number: int, job: JobId | None) -> EarlierStop | None:
    """Return the stop of the job with this log number and contract id, if an earlier release has stored one."""
    keys = [_PLANS + number.to_bytes(8, "big"), *([] if job is None else [CONTRACTS_PREFIX + job])]
    for value in filter(None, map(journal.get, keys)):
        with suppress(DamagedRecord):  # The command that follows the job reports it.
            fields = stored.decode(value, _Fields, "a record of a job")
            if fields.stop is not None or fields.cancelled:
                return fields.stop or EarlierStop()
    return None

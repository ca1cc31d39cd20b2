"""The record of a job that release 0.1.0 placed. Such a job is never resumed, because its protocol is gone."""

from __future__ import annotations

import msgspec

from .phases import JobPhase

ARCHIVED = b"job-archived/"  # and the job's number


class ArchivedJob(msgspec.Struct, frozen=True, kw_only=True):
    """`records` are that release's own, which `first_release.OldJob` reads. The other fields follow from them."""

    phase: JobPhase
    since_ms: int
    cause: str
    cost: int | None  # None until the chain has told how the escrow ended
    records: dict[int, bytes]

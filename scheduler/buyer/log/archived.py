"""The record of a job that release 0.1.0 placed. Such a job is never resumed, because its protocol is gone."""

from __future__ import annotations

import msgspec

from .phases import JobPhase

ARCHIVED = b"job-archived/"  # The key prefix, followed by the job's number.


class ArchivedJob(msgspec.Struct, frozen=True, kw_only=True):
    """A migrated job. `records` are the original ones, which `OldJob` reads. The other fields derive from them."""

    phase: JobPhase
    since_ms: int
    cause: str
    cost: int | None  # None until the escrow's outcome has been read from the chain.
    records: dict[int, bytes]

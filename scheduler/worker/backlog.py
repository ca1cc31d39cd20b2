"""Limits the instalments that a worker computes while no jury can verify them."""

from __future__ import annotations

from collections.abc import Sequence

from ...protocol.contract.footprint import disk_mb
from ...protocol.limits.deal import JUROR_DISK_MIN_BYTES, UNPAID_MAX
from ...protocol.limits.shared import MICRO
from ...protocol.limits.verification import CHECKPOINTS_MAX, REBUILT_KEPT
from ...protocol.messages.deal import ClaimFile
from ..data.service import DataService

DISK_MARGIN = 2  # After the next instalment, there must still be room to show a claim's states to its jury.


def why_backlog_is_full(kind: str, backlog: Sequence[ClaimFile], data: DataService, checkpoints_bytes: int) -> str:
    """Return why no instalment can be added to the unpaid ones in `backlog`, or an empty string.

    `checkpoints_bytes` is the owner's limit for this job's checkpoint files, or 0. The files are counted with the
    largest size that they can have.
    """
    if len(backlog) >= UNPAID_MAX:
        return f"{len(backlog)} instalments wait for jurors"
    newest = backlog[-1]
    state_bytes = data.blobs.size(newest.state or newest.result) or 0
    saved_bytes = sum(data.blobs.size(cid) or 0 for cid in newest.saved)
    needed_bytes = MICRO * disk_mb(kind, 0, -(-state_bytes // MICRO), newest.units, -(-saved_bytes // MICRO))
    if data.store.room() < DISK_MARGIN * needed_bytes + JUROR_DISK_MIN_BYTES:
        return "the disk has no room for another instalment"
    states = sum(min(claim.units, CHECKPOINTS_MAX + len(claim.saved)) + 1 + REBUILT_KEPT for claim in backlog)
    if kind == "train" and 0 < checkpoints_bytes < states * state_bytes + needed_bytes:
        return "--max-disk leaves no room for the checkpoints of another instalment"
    return ""

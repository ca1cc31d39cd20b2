"""Decides whether a script is to blame for a lack of disk space. Ending one that does not grow would free nothing."""

from __future__ import annotations

from dataclasses import dataclass

from . import limits

_NEGLIGIBLE_BYTES = 10**6  # A script's start and its log write this much even if it only sleeps.
_EXCUSES_MAX = 3  # Beyond that, a growing cache is the script's doing, since it can allocate space without writing.


@dataclass(frozen=True, slots=True)
class DiskUse:
    """One measurement of a script."""

    folder_bytes: int  # with its log, and its deleted files that are still open or mapped
    cache_bytes: int  # which other scripts of its home may be filling
    written_bytes: int | None  # by its processes so far, if the kernel counts that
    room_bytes: int  # what scripts may still write, or the shortfall if it is negative
    written_before_bytes: int  # when the measurement began. The sizes may lack what was written during it.


class GrowthJudge:
    """Follows a script's measurements.

    A script is to blame if it has itself used up the room of the last measurement, or if it grows by GROWTH_MAX_BYTES
    after a measurement has found none. What it had at its start, or wrote while there was room, never counts.
    """

    def __init__(self, start_bytes: int | None = None) -> None:
        """`start_bytes` is the size of its folder and cache before its start, if that was measured."""
        self._start_bytes = start_bytes
        self._reference: DiskUse | None = None
        self._excuses = 0

    def is_to_blame(self, use: DiskUse) -> bool:
        reference = self._reference
        if reference is None or use.room_bytes >= 0:
            self._reference = use
            return use.room_bytes < 0 and self._has_grown_since_start(use)
        had_room = reference.room_bytes >= 0
        allowed_bytes = max(reference.room_bytes, _NEGLIGIBLE_BYTES) if had_room else limits.GROWTH_MAX_BYTES
        folder_growth = use.folder_bytes - reference.folder_bytes
        has_outgrown = folder_growth + use.cache_bytes - reference.cache_bytes > allowed_bytes
        if has_outgrown:
            if folder_growth > allowed_bytes or self._excuses >= _EXCUSES_MAX:
                return True
            if use.written_bytes is None or use.written_bytes - reference.written_before_bytes > allowed_bytes:
                return True
            self._excuses += 1
        if has_outgrown or had_room:
            self._reference = use
        return False

    def _has_grown_since_start(self, use: DiskUse) -> bool:
        """Judge the first measurement, which comes after the start and has found no room."""
        total_bytes = use.folder_bytes + use.cache_bytes
        if self._start_bytes is None:  # The count of writes is rough: it has the file system's own, and no `fallocate`.
            return min(use.written_bytes or 0, total_bytes) > max(-use.room_bytes, limits.GROWTH_MAX_BYTES)
        allowed_bytes = min(max(-use.room_bytes, _NEGLIGIBLE_BYTES), limits.GROWTH_MAX_BYTES)
        return total_bytes - self._start_bytes > allowed_bytes

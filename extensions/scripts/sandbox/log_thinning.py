"""Thins the output of a script that prints a lot, so that its log stays bounded and the script can go on.

Readers follow a log by its offsets, so nothing that is stored ever changes. Output is thinned before it is stored:

    up to LOG_VERBATIM_BYTES   every byte
    up to LOG_MAX_BYTES        every line, and a progress bar's state once in LOG_REDRAW_S
    beyond that                the latest lines once in LOG_SAMPLE_S, and at the script's exit the last LOG_END_BYTES
"""

from __future__ import annotations

import re

from ....common.text import size_text
from ....protocol.limits import scripts as limits
from .job_log import JobLog

_HELD_MAX_BYTES = 1024**2
# A state that the next one overwrites: after a carriage return, or on the line below, as tqdm draws an inner bar.
_OVERWRITTEN = re.compile(rb"\r[^\r\n]*+(?<!\x1b\[A)(?=\r[^\n])")
_OVERWRITTEN_BELOW = re.compile(rb"\n\r[^\r\n]*+(?<=\x1b\[A)(?=\n\r)")


class LogThinner:
    """Passes the output of one start of a script to its log. `tick` is called once in LOG_REDRAW_S."""

    def __init__(self, job_log: JobLog) -> None:
        self._log = job_log
        self._held = bytearray()  # output that is not stored yet
        self._end = bytearray()  # the latest output since the log has passed LOG_MAX_BYTES
        self._unsampled_bytes = 0  # at the end of `_end`
        self._ticks = 0
        self._is_thinning = False
        self._has_gap = False

    def write(self, output: bytes) -> None:
        if not self._is_thinning:
            if self._log.size < limits.LOG_VERBATIM_BYTES:
                return self._log.append(output)
            self._is_thinning = True
            self._log.note("The log is long, so it leaves out overwritten states of progress bars from here on.")
        self._held += output
        if len(self._held) > _HELD_MAX_BYTES:
            self._held[:] = _without_redraws(self._held)
            if len(self._held) > _HELD_MAX_BYTES // 2:
                self._store_held()

    def tick(self) -> None:
        self._store_held()
        self._ticks += 1
        if self._ticks * limits.LOG_REDRAW_S >= limits.LOG_SAMPLE_S:
            self._ticks = 0
            self._store_sample()

    def close(self) -> None:
        """Store the end of the output."""
        self._store_held()
        if not self._has_gap and self._unsampled_bytes <= limits.LOG_END_BYTES:
            return self._log.append(bytes(self._end[len(self._end) - self._unsampled_bytes :]))
        end = _last_lines(self._end, limits.LOG_END_BYTES)
        self._log.note(f"The middle of the output is left out. Its last {size_text(len(end))} follow without a gap.")
        self._log.append(end[: max(0, 2 * limits.LOG_MAX_BYTES - self._log.size)])

    def _store_held(self) -> None:
        output = _without_redraws(self._held)
        self._held.clear()
        if self._end or self._log.size >= limits.LOG_MAX_BYTES:
            self._end += output
            self._unsampled_bytes += len(output)
            del self._end[: -2 * limits.LOG_END_BYTES]
        elif output:
            self._log.append(output)

    def _store_sample(self) -> None:
        if not self._unsampled_bytes or self._log.size > 1.5 * limits.LOG_MAX_BYTES:
            return
        if self._unsampled_bytes <= limits.LOG_SAMPLE_BYTES:
            sample = bytes(self._end[-self._unsampled_bytes :])
        else:
            sample = _last_lines(self._end, limits.LOG_SAMPLE_BYTES)
            self._has_gap = True
            self._log.note(f"{size_text(self._unsampled_bytes - len(sample))} of output are left out here.")
        self._unsampled_bytes = 0
        self._log.append(sample)


def _without_redraws(output: bytearray) -> bytes:
    return _OVERWRITTEN_BELOW.sub(b"", _OVERWRITTEN.sub(b"", output))


def _last_lines(output: bytearray, count: int) -> bytes:
    """Return the whole lines in the last `count` bytes, or all these bytes if they are part of one line."""
    if len(output) <= count:
        return bytes(output)
    return bytes(output[-count - 1 :].partition(b"\n")[2] or output[-count:])

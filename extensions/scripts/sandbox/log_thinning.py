"""Thins the output of a script that prints a lot, so that its log stays bounded and the script can go on.

Readers follow a log by its offsets, so nothing that is stored ever changes. Output is thinned before it is stored:

    up to LOG_VERBATIM_BYTES   every byte
    up to LOG_MAX_BYTES        every line, and a progress bar's state once in LOG_REDRAW_S
    beyond that                the latest lines once in LOG_SAMPLE_S, and at the script's exit the last LOG_END_BYTES
"""

from __future__ import annotations

import re
import time
from collections import deque

from ....common.text import size_text
from ....protocol.limits import scripts as limits
from .job_log import JobLog

_HELD_MAX_BYTES = 1024**2
# A state that the next one overwrites: after a carriage return, or on the line below, as tqdm draws an inner bar.
_OVERWRITTEN = re.compile(rb"\r[^\r\n]*+(?<!\x1b\[A)(?=\r[^\n])")
_OVERWRITTEN_BELOW = re.compile(rb"\n\r[^\r\n]*+(?<=\x1b\[A)(?=\n\r)")


class LogThinner:
    """Passes the output of one start of a script to its log. Output that is stored late keeps its time.

    `tick` is called once in LOG_REDRAW_S, when the clock's second changes.
    """

    def __init__(self, job_log: JobLog) -> None:
        self._log = job_log
        self._held = bytearray()  # output with progress bars that is not stored yet
        self._held_at_s = 0
        self._end = bytearray()  # the latest output since the log has passed LOG_MAX_BYTES
        self._end_times = deque[tuple[int, int]]()  # the size and the Unix time of each of its parts
        self._timed_bytes = 0  # the sum of those sizes
        self._unsampled_bytes = 0  # at the end of `_end`
        self._ticks = 0
        self._has_dropped_states = False
        self._has_gap = False

    def write(self, output: bytes) -> None:
        if not self._held:
            self._held_at_s = int(time.time())
            if b"\r" not in output or self._log.size < limits.LOG_VERBATIM_BYTES:
                return self._store(output, self._held_at_s)
        self._held += output
        if len(self._held) > _HELD_MAX_BYTES:
            self._drop_redraws()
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
            return self._store_end(self._unsampled_bytes)
        count = _last_lines_bytes(self._end, limits.LOG_END_BYTES)
        self._log.note(f"The middle of the output is left out. Its last {size_text(count)} follow without a gap.")
        self._store_end(count)

    def _drop_redraws(self) -> None:
        output = _OVERWRITTEN_BELOW.sub(b"", _OVERWRITTEN.sub(b"", self._held))
        if len(output) < len(self._held) and not self._has_dropped_states:
            self._has_dropped_states = True
            self._log.note("The log is long, so it leaves out overwritten states of progress bars from here on.")
        self._held[:] = output

    def _store_held(self) -> None:
        self._drop_redraws()
        self._store(bytes(self._held), self._held_at_s)
        self._held.clear()

    def _store(self, output: bytes, written_at_s: int) -> None:
        if not output:
            return
        if not self._end and self._log.size < limits.LOG_MAX_BYTES:
            return self._log.append(output, written_at_s)
        self._end += output
        self._unsampled_bytes += len(output)
        is_same_second = self._end_times and self._end_times[-1][1] == written_at_s
        earlier_bytes = self._end_times.pop()[0] if is_same_second else 0
        self._end_times.append((earlier_bytes + len(output), written_at_s))
        del self._end[: -2 * limits.LOG_END_BYTES]
        self._timed_bytes += len(output)
        while self._timed_bytes - self._end_times[0][0] >= len(self._end):
            self._timed_bytes -= self._end_times.popleft()[0]

    def _store_sample(self) -> None:
        if not self._unsampled_bytes or self._log.size > 1.5 * limits.LOG_MAX_BYTES:
            return
        count = self._unsampled_bytes
        if count > limits.LOG_SAMPLE_BYTES:
            count = _last_lines_bytes(self._end, limits.LOG_SAMPLE_BYTES)
            self._has_gap = True
            self._log.note(f"{size_text(self._unsampled_bytes - count)} of output are left out here.")
        self._unsampled_bytes = 0
        self._store_end(count)

    def _store_end(self, count: int) -> None:
        """Append the last `count` bytes of `_end` to the log, as far as it has room."""
        first_offset = len(self._end) - count
        parts = []
        end = len(self._end)
        for size, written_at_s in reversed(self._end_times):
            if end <= first_offset:
                break
            parts.append((bytes(self._end[max(first_offset, end - size) : end]), written_at_s))
            end -= size
        for part, written_at_s in reversed(parts):
            self._log.append(part[: max(0, 2 * limits.LOG_MAX_BYTES - self._log.size)], written_at_s)


def _last_lines_bytes(output: bytearray, count: int) -> int:
    """Return the size of the whole lines in the last `count` bytes, or `count` if these are part of one line."""
    if len(output) <= count:
        return len(output)
    return len(output[-count - 1 :].partition(b"\n")[2]) or count

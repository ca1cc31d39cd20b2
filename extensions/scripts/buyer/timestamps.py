"""Puts the time at which each line of a log was written in front of it."""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Iterator
from datetime import UTC, datetime

from ....client.requester.script_results import StoredScript
from ....protocol.errors import RemoteError, file_errors
from ....protocol.limits.scripts import LOG_PIECE_BYTES, LOG_TIMES_MAX_BYTES
from ....protocol.log_times import MARK
from ....scheduler.wire.wire import Wire
from .output import ask_log_times
from .terminal import OutputFilter

_MOVE = r"\x1b\[[012]?[KA]"
_COLOUR = r"\x1b\[[0-9;:]*m"
_CODE = re.compile(f"{_MOVE}|{_COLOUR}")
# The start of a line, or of a progress bar's next state. The time follows the codes that would erase it.
_LINE_START = re.compile(rf"[\r\n](?:(?:{_COLOUR})*{_MOVE})*(?=(?:{_COLOUR})*[^\r\n\x1b])|\n(?=\r?\n)")


class Timestamps:
    """The times of one log, and the place in a line that its text has reached."""

    def __init__(self) -> None:
        self._offsets = list[int]()
        self._seconds = list[int]()
        self._last_char = "\n"

    @property
    def is_empty(self) -> bool:
        return not self._offsets

    async def update(self, wire: Wire | None, script: StoredScript) -> None:
        """Read the times that have been added, which cover all that was read of the log before. Raises CyxError."""
        while True:
            offset = MARK.size * len(self._offsets)
            if script.log.is_file() or wire is None or script.contract is None:
                data = _read_stored_times(script, offset)
            else:
                data = await ask_log_times(wire, *script.contract, offset)
            if offset + len(data) > LOG_TIMES_MAX_BYTES:
                raise RemoteError("the log has more times than a job can have")
            for log_offset, unix_s in MARK.iter_unpack(data[: len(data) - len(data) % MARK.size]):
                self._offsets.append(max([log_offset, *self._offsets[-1:]]))  # A worker may send them in disorder.
                self._seconds.append(unix_s)
            if len(data) < LOG_PIECE_BYTES:
                return

    def text(self, output_filter: OutputFilter, offset: int, data: bytes) -> str:
        """Filter the next piece, which begins at `offset`. Lines whose time is unknown stay as they are."""
        return "".join(self._stamped(output_filter.feed(part), unix_s) for part, unix_s in self._parts(offset, data))

    def _parts(self, offset: int, data: bytes) -> Iterator[tuple[bytes, int | None]]:
        start = 0
        while start < len(data):
            index = bisect_right(self._offsets, offset + start)
            end = self._offsets[index] - offset if index < len(self._offsets) else len(data)
            yield data[start:end], self._seconds[index - 1] if index else None
            start = end

    def _stamped(self, text: str, unix_s: int | None) -> str:
        continued_text = self._last_char + text
        self._last_char = _CODE.sub("", continued_text)[-1]
        if unix_s is None:
            return text
        stamp = f"{datetime.fromtimestamp(unix_s, UTC):%Y-%m-%dT%H:%M:%SZ} "
        return _LINE_START.sub(lambda line_start: line_start[0] + stamp, continued_text)[1:]


def _read_stored_times(script: StoredScript, offset: int) -> bytes:
    if not script.log_times.is_file():
        return b""
    with (
        file_errors(script.log_times, field="job_id", fix="check its owner and mode"),
        script.log_times.open("rb") as file,
    ):
        file.seek(offset)
        return file.read(LOG_PIECE_BYTES)

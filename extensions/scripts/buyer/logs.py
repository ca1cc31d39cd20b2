"""Reads a script job's log: from its worker, or from this machine once the result is downloaded."""

from __future__ import annotations

import re
import warnings
from collections.abc import Callable
from dataclasses import dataclass, field, replace

import trio

from ....client.limits import LOG_POLL_S, LOG_QUICK_S, LOG_RETRY_S, TAIL_LINE_BYTES, TAIL_MAX_BYTES, TAIL_MIN_BYTES
from ....client.requester.extension import LogReading
from ....client.requester.script_results import StoredScript
from ....protocol.errors import LocalError, NotReady, RemoteError, TransientError, file_errors
from ....protocol.limits.scripts import LOG_MAX_BYTES, LOG_PIECE_BYTES, LOG_PIECE_MAX_BYTES
from ....scheduler.wire.wire import Wire
from .log_copy import LogCopy
from .output import ask_output
from .screen import Screen
from .terminal import OutputFilter, page_text
from .timestamps import Timestamps

NO_TIMES = "this log has no times, like all logs of release 0.8.0 and earlier"
_LINE_START = re.compile(rb"(?<=\n)|(?=\r[^\n])")


@dataclass(frozen=True, slots=True)
class LogPiece:
    """Unfiltered bytes of a log that has `log_bytes` so far. With `is_final`, the log does not grow any more."""

    data: bytes
    log_bytes: int
    is_final: bool
    exit_code: int = 0
    failure: str = ""  # why the script has not succeeded, once it has ended


def needs_worker(script: StoredScript) -> bool:
    """Return whether only the job's worker has its log."""
    return script.contract is not None and not script.log.is_file()


async def read_piece(
    wire: Wire | None, script: StoredScript, offset: int, *, waits: bool = False, count: int = LOG_PIECE_BYTES
) -> LogPiece:
    """Return a log from `offset` on. `wire` may be None unless it `needs_worker`. Raises CyxError."""
    if script.job_log.is_deleted:
        raise LocalError("was deleted, and its log with it", field="job_id", fix="submit it again")
    if script.log.is_file():
        with file_errors(script.log, field="job_id", fix="check its owner and mode"), script.log.open("rb") as file:
            file.seek(offset)
            data = file.read(count)
            piece = LogPiece(data, script.log.stat().st_size, is_final=True)
        if offset + len(data) < piece.log_bytes or (result := script.result()) is None:
            return piece
        return replace(piece, exit_code=result.exit.code, failure=result.exit.failure)
    if script.contract is None:
        return LogPiece(b"", 0, is_final=script.job_log.ended)
    if wire is None:
        raise TransientError("the log is on the job's worker, and this process is not connected")
    output = await ask_output(wire, *script.contract, offset, waits=waits, count=count)
    log_bytes = max(output.log_bytes, offset + len(output.data)) if output.data else min(output.log_bytes, offset)
    if log_bytes > 2 * LOG_MAX_BYTES:
        raise RemoteError("the worker sends a longer log than a job can have", peer=script.contract[0])
    is_final = output.result is not None or script.job_log.ended
    return LogPiece(output.data, log_bytes, is_final, output.exit_code, output.failure)


async def log_tail(wire: Wire | None, script: StoredScript) -> tuple[str, bool]:
    """Return the end of a log as plain text for a page, and whether earlier lines are left out. Raises CyxError."""
    piece = await read_piece(wire, script, 0)
    if piece.log_bytes <= len(piece.data):
        return page_text(piece.data), False
    piece = await read_piece(wire, script, max(0, piece.log_bytes - LOG_PIECE_BYTES))
    return page_text(piece.data.partition(b"\n")[2] or piece.data), True


async def read_last_lines(wire: Wire | None, script: StoredScript, count: int) -> tuple[LogPiece, bool]:
    """Return an end of a log that fills `count` lines of a terminal, and whether the search gave up before that.

    It reads backwards, by the requests that any worker serves, and doubles the amount each time. Raises CyxError.
    """
    end = await read_piece(wire, script, 2 * LOG_MAX_BYTES)
    first_offset = max(0, end.log_bytes - min(TAIL_MAX_BYTES, TAIL_MIN_BYTES + count * TAIL_LINE_BYTES))
    start = end.log_bytes
    data = b""
    is_enough = False
    while start > first_offset and not is_enough:
        earlier_start = max(first_offset, start - max(LOG_PIECE_BYTES, len(data)))
        data = await _read_range(wire, script, earlier_start, start) + data
        start = earlier_start
        is_enough = await trio.to_thread.run_sync(_line_count, data) > count  # The first line is incomplete.
    if start and (line_start := _LINE_START.search(data, 0, LOG_PIECE_BYTES // 2)):
        data = data[line_start.start() :]
    return replace(end, data=data), bool(start and count and not is_enough)


async def _read_range(wire: Wire | None, script: StoredScript, start: int, end: int) -> bytes:
    data = bytearray()
    while start + len(data) < end:
        if not (piece := await read_piece(wire, script, start + len(data))).data:
            raise TransientError("the log has become shorter while it was read")
        data += piece.data
    return bytes(data[: end - start])


def _line_count(data: bytes) -> int:
    return Screen(OutputFilter().feed(data)).line_count


def _warn(text: str) -> None:
    warnings.warn_explicit(text, UserWarning, "cyxnode", 0)


@dataclass(slots=True)
class LogReader:
    """Reads one log in order, as harmless text. It keeps its offset, so a disconnection loses and repeats nothing.

    `name` finds the job. Without `follows`, the reader is finished at the log's present end. With `tail`, it begins
    with that many last lines, in which a progress bar has only its last state. With `timestamps`, each line begins
    with its time, and `note` is told if the log has none.
    """

    name: str = ""
    follows: bool = False
    filter: OutputFilter = field(default_factory=OutputFilter)
    tail: int | None = None
    timestamps: bool = False
    note: Callable[[str], None] = _warn
    keeps_copy: bool = False  # for the download of the result
    is_tail_short: bool = False  # The log has further lines that were asked for, but they lie too far back.
    is_finished: bool = False
    exit_code: int = 0
    failure: str = ""  # Why the script has not succeeded, once the reader has seen its end.
    problem: str = ""  # Why the last request of a following reader has failed.
    _offset: int = 0
    _job: str = ""
    _end: int | None = None
    _next_request_s: float = 0.0
    _has_begun: bool = False
    _piece_bytes: int = LOG_PIECE_BYTES
    _times: Timestamps = field(default_factory=Timestamps)
    _copy: LogCopy | None = None

    def __post_init__(self) -> None:
        if self.tail is not None and not (type(self.tail) is int and self.tail >= 0):
            raise LocalError(f"{self.tail!r:.60} is not a number of lines", field="tail", fix="give 0 or more")

    async def read(self, wire: Wire | None, find: Callable[[str], StoredScript]) -> str:
        """Return the next text, which may be empty. `find` gives a job's current state. Cancelling loses nothing.

        Raises CyxError, but a following reader only notes that its worker is unreachable.
        """
        if self._next_request_s:
            await trio.sleep_until(self._next_request_s)
        script = find(self.name)
        if script.job_log.jobs:  # A later job may get the same run name.
            self.name = script.job_log.name
        if script.job_log.name != self._job:  # Another node has taken a job that had not started.
            self._job = script.job_log.name
            self._offset = 0
            self._times = Timestamps()
        tail = None if self._has_begun else self.tail
        asked_at_s = trio.current_time()
        try:
            if tail is None:
                piece = await read_piece(wire, script, self._offset, waits=self.follows, count=self._piece_bytes)
            else:
                piece, self.is_tail_short = await read_last_lines(wire, script, tail)
            if self.timestamps and piece.data:
                await self._times.update(wire, script)
        except (TransientError, NotReady) as error:
            if self._piece_bytes > LOG_PIECE_BYTES:  # The connection may have become too slow for such a piece.
                self._piece_bytes = LOG_PIECE_BYTES
                return ""
            if not self.follows or script.job_log.ended:
                raise
            self.problem = str(error)
            self._next_request_s = trio.current_time() + LOG_RETRY_S
            return ""
        self.problem = ""
        self._has_begun = True
        self.exit_code = piece.exit_code
        self.failure = piece.failure
        if len(piece.data) >= self._piece_bytes and trio.current_time() - asked_at_s < LOG_QUICK_S:
            self._piece_bytes = min(2 * self._piece_bytes, LOG_PIECE_MAX_BYTES)
        offset = self._offset if tail is None else piece.log_bytes - len(piece.data)
        self._offset = offset + len(piece.data)
        if self.keeps_copy:
            self._copy = LogCopy(script)
            self._copy.add(offset, piece.data)
        if self._end is None and (piece.is_final or not self.follows):
            self._end = piece.log_bytes
        self.is_finished = self._end is not None and self._offset >= min(self._end, piece.log_bytes)
        self._next_request_s = trio.current_time() + LOG_POLL_S if self._offset >= piece.log_bytes else 0.0
        text = self._text(offset, piece.data)
        if tail is None:
            return text
        return self.filter.show_instead(Screen(text).last_lines(tail, restores_cursor=not self.is_finished))

    def stop_copying(self) -> None:
        """Delete the copy, unless a download has used it."""
        self.keeps_copy = False
        if self._copy is not None:
            self._copy.discard()

    def _text(self, offset: int, data: bytes) -> str:
        if self.timestamps and data and self._times.is_empty:
            self.timestamps = False
            self.note(NO_TIMES)
        return self._times.text(self.filter, offset, data) if self.timestamps else self.filter.feed(data)


class ScriptLogs(LogReading):
    def open(self, job: str, *, follows: bool, tail: int | None, timestamps: bool) -> LogReader:
        return LogReader(job, follows=follows, tail=tail, timestamps=timestamps)

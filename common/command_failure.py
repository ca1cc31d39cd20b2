"""The log event with which a command under `--log-format json` gives its error's fields to the calling program."""

from __future__ import annotations

from contextlib import suppress

import msgspec
import structlog

from ..protocol.problems import Problem

EVENT = "command failed"


class _Failure(msgspec.Struct):
    event: str
    text: str
    fix: str


def log_failure(problem: Problem, field: str) -> None:
    structlog.get_logger().error(EVENT, text=problem.text, field=field, fix=problem.fix)


def logged_failure(stderr: bytes) -> Problem | None:
    """Return the error with which a command has ended, or None if it has logged none, as after a crash."""
    for line in reversed(stderr.splitlines()):
        with suppress(msgspec.MsgspecError, UnicodeError):  # Libraries write other lines, also at exit.
            failure = msgspec.json.decode(line, type=_Failure)
            if failure.event == EVENT:
                return Problem(failure.text, failure.fix)
    return None

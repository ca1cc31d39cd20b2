"""Fits the text of a failure into a field of limited length without losing its cause."""

from __future__ import annotations

import re
import signal

from .limits.shared import TEXT_MAX_CHARS

CAUSE_MAX_CHARS = 300  # leaves room for a context and a fix within TEXT_MAX_CHARS
ID_SHOWN_CHARS = 8  # as job lists and logs show a key
_ID = re.compile(r"\b(?:baf[a-z2-7]{50,}|[1-9A-HJ-NP-Za-km-z]{43,88}|[0-9a-f]{64})\b")  # a CID, base58, or a digest


def shortened(text: str, limit: int = TEXT_MAX_CHARS) -> str:
    """Shorten `text` to at most `limit` characters.

    Ids are abbreviated first. Then the middle is cut out, because wrapped errors have their context at the start and
    their cause and fix at the end.
    """
    if len(text) > limit:
        text = _ID.sub(lambda match: f"{match[0][:ID_SHOWN_CHARS]}…", text)
    if len(text) <= limit:
        return text
    head = limit // 2
    return f"{text[:head]}…{text[len(text) - (limit - head - 1) :]}"


def cause_of(error: object, limit: int = CAUSE_MAX_CHARS) -> str:
    """Return an error's message as one line, or its type if it has none."""
    return shortened(" ".join(str(error).split()), limit) or type(error).__name__


def headline_of(error: BaseException) -> str:
    """Return the start of an error's message, without the stack frames and advice that torch appends.

    The result ends with the first line that does not end in a colon.
    """
    lines = [line.strip() for line in str(error).splitlines() if line.strip()]
    last = next((index for index, line in enumerate(lines) if not line.endswith(":")), len(lines))
    return cause_of(" ".join(lines[: last + 1]) or error)


def cause_of_exit(returncode: int, stderr: bytes) -> str:
    """Return why a child process failed: the signal that killed it, and the last line that it wrote."""
    last_line = shortened(stderr.decode(errors="replace").strip().rpartition("\n")[2], CAUSE_MAX_CHARS)
    if -returncode not in set(signal.Signals):
        return last_line or f"the process exited with status {returncode} and no message"
    name = signal.Signals(-returncode).name
    killed = f"the process was killed by {name}{' (out of memory?)' if name == 'SIGKILL' else ''}"
    return f"{killed}; its last message: {last_line}" if last_line else killed

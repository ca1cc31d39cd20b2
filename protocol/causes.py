"""Fits the text of a failure into a field of limited length without losing its cause."""

from __future__ import annotations

import re
import signal

from .limits.shared import TEXT_MAX_CHARS

CAUSE_MAX_CHARS = 300  # leaves room for a context and a fix within TEXT_MAX_CHARS
ID_SHOWN_CHARS = 8  # as job lists and logs show a key
_ID = re.compile(r"\b(?:baf[a-z2-7]{50,}|[1-9A-HJ-NP-Za-km-z]{43,88}|[0-9a-f]{64})\b")  # a CID, base58, or a digest


def shortened(text: str, limit: int = TEXT_MAX_CHARS) -> str:
    """`text` in at most `limit` characters. Ids are abbreviated first, and then the middle goes: wrapped errors have
    their context at the start, and their cause and fix at the end."""
    if len(text) > limit:
        text = _ID.sub(lambda found: f"{found[0][:ID_SHOWN_CHARS]}…", text)
    if len(text) <= limit:
        return text
    head = limit // 2
    return f"{text[:head]}…{text[len(text) - (limit - head - 1) :]}"


def cause_of(error: object, limit: int = CAUSE_MAX_CHARS) -> str:
    """An error's message as one line, or its type if it has none."""
    return shortened(" ".join(str(error).split()), limit) or type(error).__name__


def headline_of(error: BaseException) -> str:
    """The same for libraries that follow the cause with stack frames and debugging advice, as torch does: the first
    line, and the next ones for as long as a colon announces them."""
    lines = [line.strip() for line in str(error).splitlines() if line.strip()]
    last = next((index for index, line in enumerate(lines) if not line.endswith(":")), len(lines))
    return cause_of(" ".join(lines[: last + 1]) or error)


def cause_of_exit(returncode: int, stderr: bytes) -> str:
    """Why a child process failed: the signal that killed it, and the last line that it wrote."""
    said = shortened(stderr.decode(errors="replace").strip().rpartition("\n")[2], CAUSE_MAX_CHARS)
    if -returncode not in set(signal.Signals):
        return said or f"the process exited with status {returncode} and no message"
    name = signal.Signals(-returncode).name
    killed = f"the process was killed by {name}{' (out of memory?)' if name == 'SIGKILL' else ''}"
    return f"{killed}; its last message: {said}" if said else killed

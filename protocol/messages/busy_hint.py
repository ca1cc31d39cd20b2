"""The expected wait at the end of a BUSY decline's hint. It is text, because release 0.4.0 rejects new fields."""

from __future__ import annotations

import re

_WAIT = re.compile(r"(.*); it can run in about ([0-9]{1,7}) minutes?")


def with_wait(cause: str, wait_ms: int) -> str:
    """Return a hint that gives a cause and the wait, rounded up to minutes."""
    minutes = max(1, -(-wait_ms // 60_000))
    return f"{cause}; it can run in about {minutes} minute{'s' * (minutes > 1)}"


def split_wait(hint: str) -> tuple[str, int | None]:
    """Return a hint's cause and its wait in seconds, which is None if it states none."""
    match = _WAIT.fullmatch(hint)
    return (match[1], 60 * int(match[2])) if match else (hint, None)

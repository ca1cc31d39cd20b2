"""Fits the text of a failure into a field of limited length without losing its cause."""

from __future__ import annotations

import re

from .limits.shared import TEXT_MAX_CHARS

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

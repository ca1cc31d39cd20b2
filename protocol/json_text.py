"""Repairs JSON that JavaScript or Windows writes and strict decoders refuse."""

from __future__ import annotations

import json
import re

import msgspec

# Escaped backslashes and whole surrogate pairs are matched first, so that only a lone half reaches the group.
_ESCAPES = re.compile(
    rb"\\\\|\\u[dD][89abAB][0-9a-fA-F]{2}\\u[dD][c-fC-F][0-9a-fA-F]{2}|(\\u[dD][89a-fA-F][0-9a-fA-F]{2})"
)


def as_utf8(document: bytes) -> bytes:
    """Convert JSON to UTF-8 without a byte order mark. PowerShell saves UTF-16. Raises UnicodeError."""
    encoding = json.detect_encoding(document)
    return document if encoding == "utf-8" else document.decode(encoding).encode()


def replace_lone_surrogates(document: bytes) -> bytes:
    """Replace each escaped half of a surrogate pair that stands alone with U+FFFD, as Go and browsers do."""
    if b"\\ud" not in document and b"\\uD" not in document:
        return document
    return _ESCAPES.sub(lambda match: rb"\ufffd" if match[1] else match[0], document)


def is_json_object(text: str) -> bool:
    """Return whether `text` is a JSON object."""
    try:
        return isinstance(msgspec.json.decode(text), dict)
    except (msgspec.MsgspecError, RecursionError):
        return False

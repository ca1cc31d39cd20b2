"""Repairs JSON that JavaScript writes and strict decoders refuse."""

from __future__ import annotations

import re

# Escaped backslashes and whole surrogate pairs are matched first, so that only a lone half reaches the group.
_ESCAPES = re.compile(
    rb"\\\\|\\u[dD][89abAB][0-9a-fA-F]{2}\\u[dD][c-fC-F][0-9a-fA-F]{2}|(\\u[dD][89a-fA-F][0-9a-fA-F]{2})"
)


def replace_lone_surrogates(document: bytes) -> bytes:
    """Replace each escaped half of a surrogate pair that stands alone with U+FFFD, as Go and browsers do."""
    if b"\\ud" not in document and b"\\uD" not in document:
        return document
    return _ESCAPES.sub(lambda match: rb"\ufffd" if match[1] else match[0], document)

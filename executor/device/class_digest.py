"""Computes a hardware fingerprint. This is separate from `description.py`, which imports torch."""

from __future__ import annotations

import json
from hashlib import sha256


def class_digest(description: dict[str, str]) -> bytes:
    """Return the hardware fingerprint: the SHA-256 of the description as canonical JSON."""
    text = json.dumps(description, sort_keys=True, separators=(",", ":"))
    return sha256(b"cyx/class" + text.encode()).digest()

"""The fingerprint by which two people check that a name on the member list has the right key."""

from __future__ import annotations

import re
from hashlib import sha256

from .member_list import Home

FINGERPRINT_DIGITS = 32
_DOMAIN = b"cyx/home/1"


def home_fingerprint(home: Home, genesis: bytes, signer: bytes) -> str:
    """Return the fingerprint of one enrolment of a home, on the network whose list `signer` signs.

    It changes if the home is removed and enrols again. So a command line that still holds the old one confirms nothing.
    """
    digest = sha256(_DOMAIN + genesis + signer + home.key + home.enrolled_at_s.to_bytes(8, "big"))
    return _grouped(digest.hexdigest()[:FINGERPRINT_DIGITS])


def parse_fingerprint(text: str) -> str | None:
    """Return a fingerprint in its printed form, or None if `text` is none."""
    digits = text.strip().lower().replace("-", "")
    return _grouped(digits) if re.fullmatch(f"[0-9a-f]{{{FINGERPRINT_DIGITS}}}", digits) else None


def _grouped(digits: str) -> str:
    return "-".join(re.findall("....", digits))

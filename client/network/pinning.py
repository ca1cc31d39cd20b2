"""Parses the peer addresses that users give. `ADDRESS#FINGERPRINT` is valid only for that one network."""

from __future__ import annotations

import re
from collections.abc import Iterable

from ...p2p.addresses import parse_address
from ...protocol.causes import shortened
from ...protocol.errors import LocalError

_ADDRESS = re.compile(r"/(ip[46]|dns[46]?|dnsaddr)/")
_FIX = (
    "write it like /ip4/127.0.0.1/tcp/4001/p2p/12D3KooW..., as `cyxnode bootstrap run` prints it, "
    "or like /dnsaddr/seeds.example.org"
)


def is_address(text: str) -> bool:
    """Return whether `text` is meant as a peer's address, and not as the path of an invite file."""
    return _ADDRESS.match(text.strip()) is not None


def checked_address(text: str) -> str:
    """Return `text` if it is a valid peer multiaddress, and raise LocalError otherwise."""
    try:
        parse_address(text)
    except LocalError as error:
        raise LocalError(error.message, field="bootstrap", fix=_FIX) from None
    return text


def without_pin(text: str) -> str:
    return text.partition("#")[0].strip()


def pinned_fingerprint(addresses: Iterable[str]) -> str:
    """Return the fingerprint with which the addresses end, or "". Raises LocalError for a malformed one, or for two."""
    fingerprints = {_parse_fingerprint(text.partition("#")[2]) for text in addresses if "#" in text}
    if len(fingerprints) > 1:
        raise LocalError("the addresses pin different networks", field="fingerprint", fix="keep those of one network")
    return next(iter(fingerprints), "")


def _parse_fingerprint(text: str) -> str:
    digits = text.strip().lower().replace("-", "")
    if not re.fullmatch(r"[0-9a-f]{32}", digits):
        fix = "write all 32 digits after the #, as `cyxnode network show` prints them"
        raise LocalError(f"{shortened(text, 60)!r} is not a fingerprint", field="fingerprint", fix=fix)
    return "-".join(re.findall("....", digits))

"""Notices that another network answers at the address of the one that a home has joined.

A founder who loses the home creates the group again, usually at the same address. A member sees one of three signs:

    certificate   the pinned one is refused, and the server has another that a private chain has generated
    401           the server does not know the token, and names another chain in CHAIN_HEADER
    genesis hash  the server answers, for another chain than the invite's

Anybody on the path can forge the first sign, and a laptop can meet another group at the same private address. So a
sign ends only a command that is starting. A running node or a placed job reports it and waits, as for any outage.

Commands import this module at startup, so it imports no HTTP client.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from hashlib import sha256
from urllib.parse import urlsplit

from ...protocol.errors import NetworkReplaced
from ...protocol.units import base58
from .endpoint import origin

CHAIN_HEADER = "cyxnode-chain"
CERTIFICATE_NAME = "cyxnode"  # The common name of every private chain's certificate.

JoinedGenesis = Callable[[str], bytes]
"""Takes a URL, and returns the invite's genesis hash if a home has that URL from its invite, or else nothing."""

# Both are keyed by the URL's path, which holds the access token and stays when addresses change.
_joined_genesis: dict[str, JoinedGenesis] = {}
_replaced_paths = set[str]()


def expect_genesis(url: str, joined_genesis: JoinedGenesis) -> None:
    """Register the callback that tells this process which chain it expects at `url`."""
    with suppress(ValueError):  # a malformed URL is reported when it is first used
        _joined_genesis[urlsplit(url).path] = joined_genesis


def _expected_genesis(url: str) -> bytes:
    joined_genesis = _joined_genesis.get(urlsplit(url).path)
    return b"" if joined_genesis is None else joined_genesis(url)


def chain_tag(genesis: bytes) -> str:
    """Return the value of CHAIN_HEADER. It is a digest, so that a stranger does not learn the genesis hash."""
    return sha256(b"cyxnode chain tag" + genesis).hexdigest()


def is_other_chain(url: str, tag: str) -> bool:
    """Return whether a refusal's CHAIN_HEADER names another chain. Releases up to 0.7.0 send none."""
    return bool(tag and (genesis := _expected_genesis(url)) and tag != chain_tag(genesis))


def check_genesis(url: str, genesis: bytes) -> None:
    """Raise NetworkReplaced if `genesis`, which was read at `url`, is not that of the invite."""
    if (expected := _expected_genesis(url)) not in (b"", genesis):
        note_answer(url, is_other_network=True)
        cause = f"{origin(url)} serves the chain {base58(genesis)}, and the invite names {base58(expected)}"
        raise NetworkReplaced(cause, endpoint=origin(url))


def note_answer(url: str, *, is_other_network: bool) -> None:
    """Remember the outcome of the latest request to `url`."""
    if is_other_network:
        _replaced_paths.add(urlsplit(url).path)
    elif _replaced_paths:
        _replaced_paths.discard(urlsplit(url).path)


def is_replaced(url: str) -> bool:
    """Return whether this process's latest request to `url` has met another network."""
    return bool(_replaced_paths) and urlsplit(url).path in _replaced_paths

"""The ways to a private chain, which its URL lists in the fragment:

    https://HOST:PORT/invite/TOKEN#certificate=BASE64&also=HOST:PORT,HOST:PORT

So whatever is given the URL uses the pinned certificate and every address. A fragment is never sent to a server.
"""

from __future__ import annotations

import base64
import re
import ssl
from collections.abc import Sequence
from dataclasses import dataclass
from urllib.parse import urlsplit

from ...protocol.errors import LocalError
from .endpoint import PRIVATE_CHAIN_PATH, check_url

ROUTES_MAX = 8
_AUTHORITY = r"(?:\[[0-9A-Fa-f:.]{2,45}\]|[A-Za-z0-9.-]{1,253}):[0-9]{1,5}"
_FRAGMENT = re.compile(
    rf"certificate=([A-Za-z0-9_-]{{1,1024}})(?:&also=({_AUTHORITY}(?:,{_AUTHORITY}){{0,{ROUTES_MAX - 2}}}))?"
)
_moved: dict[str, str] = {}


@dataclass(frozen=True, slots=True)
class Routes:
    """URLs of one server, the preferred one first. With a `certificate` (DER in base64url) no other is accepted."""

    urls: tuple[str, ...]
    certificate: str = ""

    def __repr__(self) -> str:
        return f"Routes({len(self.urls)} URLs)"  # they hold the access token


def routes_of(url: str) -> Routes:
    """Raises LocalError for a bad URL. A fragment that cannot be read is an error, so the pin is never dropped."""
    check_url(url)
    first, _, fragment = url.partition("#")
    parts = urlsplit(first)
    if not fragment or not parts.path.startswith(PRIVATE_CHAIN_PATH):
        return Routes((url,))
    try:
        if parts.scheme != "https" or (found := _FRAGMENT.fullmatch(fragment)) is None:
            raise ValueError
        pinned_context(found[1])
    except (ValueError, ssl.SSLError):
        fix = "join with the invite file, or copy the whole URL from it"
        raise LocalError("the certificate or the addresses after # are damaged", field="rpc", fix=fix) from None
    others = [parts._replace(netloc=one).geturl() for one in (found[2].split(",") if found[2] else ())]
    for other in others:
        check_url(other)
    return Routes((first, *others), found[1])


def private_chain_url(addresses: Sequence[tuple[str, int]], token: str, certificate: str) -> str:
    """Without a certificate only the first address is used: a stranger may answer at another, and read the token."""
    first, *others = (f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for host, port in addresses)
    if not certificate:
        return f"http://{first}{PRIVATE_CHAIN_PATH}{token}"
    also = f"&also={','.join(others)}" if others else ""
    return f"https://{first}{PRIVATE_CHAIN_PATH}{token}#certificate={certificate}{also}"


def token_of(url: str) -> str:
    """The access token in a private chain's URL; empty for any other URL."""
    _, found, token = urlsplit(url).path.rpartition(PRIVATE_CHAIN_PATH)
    return token if found else ""


def with_token(url: str, token: str) -> str:
    """The URL of a private chain with another access token."""
    return urlsplit(url)._replace(path=PRIVATE_CHAIN_PATH + token).geturl()


def pinned_context(certificate: str) -> ssl.SSLContext:
    """A TLS client that trusts one certificate. It checks no host name, because the server's addresses change."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.load_verify_locations(cadata=base64.urlsafe_b64decode(certificate + "=="))
    return context


def redirect(url: str, target: str) -> None:
    """Send this process's calls for `url` to `target`, also those of clients that are already open."""
    _moved[url] = target


def current_url(url: str) -> str:
    """See `redirect`."""
    return _moved.get(url, url)

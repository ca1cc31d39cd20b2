"""Parses a private chain's URL, whose fragment holds its certificate and further addresses:

    https://HOST:PORT/invite/TOKEN#certificate=BASE64&also=HOST:PORT,HOST:PORT

Any client with the URL can thus pin the certificate and try every address. A fragment is never sent to a server.
"""

from __future__ import annotations

import base64
import re
import ssl
from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache
from http import HTTPStatus
from urllib.parse import urlsplit

from ...protocol.errors import LocalError, RpcRefused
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
    """Return the addresses and certificate in a URL.

    Raises LocalError if the URL or its fragment is malformed, so that a pin is never silently dropped.
    """
    check_url(url)
    first, _, fragment = url.partition("#")
    parts = urlsplit(first)
    if not fragment or not parts.path.startswith(PRIVATE_CHAIN_PATH):
        return Routes((url,))
    try:
        if parts.scheme != "https" or (match := _FRAGMENT.fullmatch(fragment)) is None:
            raise ValueError
        _check_certificate(match[1])
    except (ValueError, ssl.SSLError):
        fix = "join with the invite file, or copy the whole URL from it"
        raise LocalError("the certificate or the addresses after # are damaged", field="rpc", fix=fix) from None
    others = [parts._replace(netloc=address).geturl() for address in (match[2].split(",") if match[2] else ())]
    for other in others:
        check_url(other)
    return Routes((first, *others), match[1])


def private_chain_url(addresses: Sequence[tuple[str, int]], token: str, certificate: str) -> str:
    """Build a private chain's URL.

    Without a certificate only the first address is included, because an unrelated host might answer at another and
    learn the token.
    """
    first, *others = (f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for host, port in addresses)
    if not certificate:
        return f"http://{first}{PRIVATE_CHAIN_PATH}{token}"
    also = f"&also={','.join(others)}" if others else ""
    return f"https://{first}{PRIVATE_CHAIN_PATH}{token}#certificate={certificate}{also}"


def token_of(url: str) -> str:
    """Return the access token in a private chain's URL, or "" for any other URL."""
    _, separator, token = urlsplit(url).path.rpartition(PRIVATE_CHAIN_PATH)
    return token if separator else ""


def means_removed(error: BaseException, url: str) -> bool:
    """Return whether `error` is a 401 from a private chain at `url`, which answers only its members."""
    return isinstance(error, RpcRefused) and error.code == HTTPStatus.UNAUTHORIZED and bool(token_of(url))


def with_token(url: str, token: str) -> str:
    """Return a private chain's URL with its access token replaced."""
    parts = urlsplit(url)
    proxy_prefix = parts.path.rpartition(PRIVATE_CHAIN_PATH)[0]
    return parts._replace(path=proxy_prefix + PRIVATE_CHAIN_PATH + token).geturl()


@lru_cache(maxsize=16)  # Each read of an invite checks its certificate, and building a context is slow.
def _check_certificate(certificate: str) -> None:
    pinned_context(certificate)


def pinned_context(certificate: str) -> ssl.SSLContext:
    """Return a TLS client context that trusts one certificate. Host names are unchecked, since addresses change."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.load_verify_locations(cadata=base64.urlsafe_b64decode(certificate + "=="))
    return context


def redirect(url: str, target: str) -> None:
    """Send this process's calls for `url` to `target`, also those of clients that are already open."""
    _moved[url] = target


def current_url(url: str) -> str:
    """Return the target to which `url` has been redirected, or `url` itself."""
    return _moved.get(url, url)

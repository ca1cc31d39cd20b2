"""Validates and classifies RPC URLs, and redacts the API keys that they may hold.

Providers put keys into the user part, the path or the query, so all three count as secret.
"""

from __future__ import annotations

import re
from urllib.parse import unquote, urlsplit

from ...common.proxies import is_loopback
from ...protocol.errors import LocalError
from ...protocol.hosts import parse_ip

REDACTED = "[redacted]"
PRIVATE_CHAIN_PATH = "/invite/"  # followed by the access token
_SECRET_MIN_CHARS = 8  # shorter parts, such as "v2" or "api-key", are ordinary words and are not redacted


def check_url(url: str) -> None:
    """Raise LocalError unless `url` can name an RPC endpoint."""
    try:
        parts = urlsplit(url)
        valid = parts.scheme in ("http", "https") and bool(parts.hostname) and parts.port != 0
    except ValueError:  # an invalid port, or an incomplete IPv6 address
        valid = False
    if not valid or not url.isprintable():
        text = f"{redact_url(url)!r} is not a URL of an RPC server"
        raise LocalError(text, field="rpc", fix="write http://127.0.0.1:8899")


def redact_url(url: str) -> str:
    """Return `url` with every part that may be a key redacted. It need not be a valid URL."""
    scheme, user, host, rest = _split(url)
    hidden_user = f"{REDACTED}@" if user else ""
    hidden_rest = rest if rest in ("", "/") else f"/{REDACTED}"
    return f"{scheme}{hidden_user}{host}{hidden_rest}"


def origin(url: str) -> str:
    """Return the scheme, host and port of `url`."""
    scheme, _, host, _ = _split(url)
    return scheme + host


def secrets_in(url: str) -> tuple[str, ...]:
    """Return the parts of `url` to redact, longest first. Some servers quote the request in their errors."""
    _, user, _, rest = _split(url)
    parts = {form for part in re.split(r"[/?&=:#;]", f"{user}/{rest}") for form in (part, unquote(part))}
    return tuple(sorted((part for part in parts if len(part) >= _SECRET_MIN_CHARS), key=len, reverse=True))


def is_own_validator(url: str) -> bool:
    """Return whether `url` names a validator on this machine or a private network, which has no rate limit.

    A validator serves at the root, so a path, query or user indicates a provider or proxy. A private chain qualifies
    wherever it runs, because its limit is far above a public endpoint's and it reports when that is reached.
    """
    _, user, _, rest = _split(url)
    host = urlsplit(url).hostname or ""
    if rest.startswith(PRIVATE_CHAIN_PATH):
        return True
    if user or rest not in ("", "/"):
        return False
    if (address := parse_ip(host)) is not None:
        return address.is_private
    return is_loopback(host) or "." not in host or host.endswith((".local", ".internal"))


def _split(url: str) -> tuple[str, str, str, str]:
    """Split a URL into its scheme with "://", its user part, its host with port, and the rest."""
    host = r"(?:\[[^\]/]*\]|[^/?#&:\s]*)(?::[0-9]{1,5}(?![^/?#]))?"
    match = re.fullmatch(rf"([A-Za-z+]*://)?(?:([^/?#]*)@)?({host})(.*)", url, re.DOTALL)
    assert match is not None, "every text matches"
    return match[1] or "", match[2] or "", match[3], match[4]

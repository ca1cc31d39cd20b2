"""What an RPC URL tells about its endpoint, and how to name it without the API key that it may hold.

Providers put keys into the user part, the path or the query, so all three count as secret.
"""

from __future__ import annotations

import re
from ipaddress import ip_address
from urllib.parse import unquote, urlsplit

from ...common.proxies import is_loopback
from ...protocol.errors import LocalError

REDACTED = "[redacted]"
PRIVATE_CHAIN_PATH = "/invite/"  # followed by the access token
_SECRET_MIN_CHARS = 8  # shorter parts of a URL, such as "v2" or "api-key", are words and may stand in any message


def check_url(url: str) -> None:
    """LocalError unless `url` can name an RPC endpoint."""
    try:
        parts = urlsplit(url)
        valid = parts.scheme in ("http", "https") and bool(parts.hostname) and parts.port != 0
    except ValueError:  # a port that is none, or half an IPv6 address
        valid = False
    if not valid or not url.isprintable():
        text = f"{redact_url(url)!r} is not a URL of an RPC server"
        raise LocalError(text, field="rpc", fix="write http://127.0.0.1:8899")


def redact_url(url: str) -> str:
    """`url` without anything that may be a key. It need not be a valid URL."""
    scheme, user, host, rest = _split(url)
    hidden_user = f"{REDACTED}@" if user else ""
    hidden_rest = rest if rest in ("", "/") else f"/{REDACTED}"
    return f"{scheme}{hidden_user}{host}{hidden_rest}"


def origin(url: str) -> str:
    """Scheme, host and port."""
    scheme, _, host, _ = _split(url)
    return scheme + host


def secrets_in(url: str) -> tuple[str, ...]:
    """The parts of `url` that must not be repeated, longest first: some servers quote the request in their errors."""
    _, user, _, rest = _split(url)
    parts = {form for part in re.split(r"[/?&=:#;]", f"{user}/{rest}") for form in (part, unquote(part))}
    return tuple(sorted((part for part in parts if len(part) >= _SECRET_MIN_CHARS), key=len, reverse=True))


def is_own_validator(url: str) -> bool:
    """Whether `url` names a validator or local chain on this machine or a private network, which has no rate limit.

    A validator serves at the root. A path, a query or a user means that a provider or a proxy stands before it. A
    private chain counts wherever it runs: its limit is far above a public endpoint's, and it says when that is reached.
    """
    _, user, _, rest = _split(url)
    host = urlsplit(url).hostname or ""
    if rest.startswith(PRIVATE_CHAIN_PATH):
        return True
    if user or rest not in ("", "/"):
        return False
    try:
        return ip_address(host).is_private
    except ValueError:
        return is_loopback(host) or "." not in host or host.endswith((".local", ".internal"))


def _split(url: str) -> tuple[str, str, str, str]:
    """Scheme with its "://", user part, host with port, and the rest."""
    host = r"(?:\[[^\]/]*\]|[^/?#&:\s]*)(?::[0-9]{1,5}(?![^/?#]))?"
    found = re.fullmatch(rf"([A-Za-z+]*://)?(?:([^/?#]*)@)?({host})(.*)", url, re.DOTALL)
    assert found is not None, "every text matches"
    return found[1] or "", found[2] or "", found[3], found[4]

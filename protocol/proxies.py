"""Which proxy an HTTP request goes through, for every HTTP client of the project.

httpx sets up all proxies of the environment at once, so one that it cannot use breaks requests that would never have
taken it. Here only the variable that applies to a URL is looked at, and this machine is never reached through a proxy.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from .errors import LocalError

if TYPE_CHECKING:
    import httpx2


def is_loopback(host: str) -> bool:
    """Whether a host name or address means this machine."""
    try:
        address = ip_address(host)
    except ValueError:
        return f".{host.lower().rstrip('.')}".endswith(".localhost")
    address = getattr(address, "ipv4_mapped", None) or address
    return address.is_loopback or address.is_unspecified


def proxy_for(url: str) -> tuple[str, str] | None:
    """The name and the value of the variable that applies to `url`: HTTP_PROXY or HTTPS_PROXY, else ALL_PROXY. None
    for this machine and for the hosts in NO_PROXY."""
    parts = urlsplit(url)
    if is_loopback(parts.hostname or ""):
        return None
    from urllib.request import getproxies, proxy_bypass  # slow to import

    proxies = getproxies()
    kind = next((kind for kind in (parts.scheme, "all") if proxies.get(kind)), None)
    if kind is None or proxy_bypass(parts.netloc.rpartition("@")[2]) or proxy_bypass(parts.hostname or ""):
        return None
    return f"{kind.upper()}_PROXY", proxies[kind] if "://" in proxies[kind] else f"http://{proxies[kind]}"


def async_transport(url: str, **options: Any) -> httpx2.AsyncHTTPTransport:
    """A connection pool for the origin of `url`. LocalError when its proxy cannot be used."""
    import httpx2

    with _route(url) as route:
        return httpx2.AsyncHTTPTransport(**route, **options)


def blocking_transport(url: str) -> httpx2.HTTPTransport:
    """As `async_transport`, for code that blocks."""
    import httpx2

    with _route(url) as route:
        return httpx2.HTTPTransport(**route)


@contextmanager
def _route(url: str) -> Iterator[dict[str, Any]]:
    """The options of a transport. Errors never repeat the variable's value, which may hold a password."""
    import httpx2

    variable, proxy = proxy_for(url) or ("", None)
    otherwise = f"unset {variable}, or add {urlsplit(url).hostname} to NO_PROXY"
    try:
        if proxy is not None and not (urlsplit(proxy).hostname and urlsplit(proxy).port != 0):
            raise ValueError("no host")
        # loading the certificates takes longer than a call on loopback
        yield {"proxy": proxy, "verify": url.lower().startswith("https:")}
    except ImportError:
        fix = f"pip install socksio, {otherwise}"
        raise LocalError("names a SOCKS proxy, which needs another package", field=variable, fix=fix) from None
    except (ValueError, httpx2.InvalidURL):
        fix = f"write http://HOST:PORT or socks5://HOST:PORT, {otherwise}"
        raise LocalError("is not a URL of a proxy", field=variable, fix=fix) from None
    except OSError as error:
        text = f"the certificates cannot be loaded: {error.strerror or error}"
        raise LocalError(text, field="SSL_CERT_FILE", fix="correct or unset it, and SSL_CERT_DIR") from None

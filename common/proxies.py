"""Chooses the proxy of an HTTP request, for every HTTP client of the project.

httpx sets up all proxies of the environment at once, so one that it cannot use breaks requests that would never have
taken it. Here only the variable that applies to a URL is looked at, and this machine is never reached through a proxy.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from urllib.parse import urlsplit
from urllib.request import getproxies, proxy_bypass

import httpx2

from ..protocol.errors import LocalError
from ..protocol.hosts import parse_ip
from .hints import pip_command


def is_loopback(host: str) -> bool:
    """Return whether a host name or address means this machine."""
    if (address := parse_ip(host)) is None:
        return f".{host.lower().rstrip('.')}".endswith(".localhost")
    address = getattr(address, "ipv4_mapped", None) or address
    return address.is_loopback or address.is_unspecified


def proxy_for(url: str) -> tuple[str, str] | None:
    """Return the name and value of the proxy variable that applies to `url`.

    That is HTTP_PROXY or HTTPS_PROXY, else ALL_PROXY. Returns None for this machine and for the hosts in NO_PROXY.
    """
    parts = urlsplit(url)
    if is_loopback(parts.hostname or ""):
        return None
    proxies = getproxies()
    kind = next((kind for kind in (parts.scheme, "all") if proxies.get(kind)), None)
    if kind is None or proxy_bypass(parts.netloc.rpartition("@")[2]) or proxy_bypass(parts.hostname or ""):
        return None
    return f"{kind.upper()}_PROXY", proxies[kind] if "://" in proxies[kind] else f"http://{proxies[kind]}"


def async_transport(url: str, **options: Any) -> httpx2.AsyncHTTPTransport:
    """Create a connection pool for the origin of `url`. Raises LocalError if its proxy cannot be used."""
    with _route(url) as route:
        return httpx2.AsyncHTTPTransport(**route | options)


class AsyncRoutedTransport(httpx2.AsyncBaseTransport):
    """A transport that chooses the proxy separately for each origin, for clients that follow redirects."""

    def __init__(self) -> None:
        self._pools: dict[str, httpx2.AsyncHTTPTransport] = {}

    async def handle_async_request(self, request: httpx2.Request) -> httpx2.Response:
        origin = _origin(request)
        if origin not in self._pools:
            self._pools[origin] = async_transport(origin)
        return await self._pools[origin].handle_async_request(request)

    async def aclose(self) -> None:
        for pool in self._pools.values():
            await pool.aclose()


class RoutedTransport(httpx2.BaseTransport):
    """The blocking counterpart of `AsyncRoutedTransport`."""

    def __init__(self) -> None:
        self._pools: dict[str, httpx2.HTTPTransport] = {}

    def handle_request(self, request: httpx2.Request) -> httpx2.Response:
        origin = _origin(request)
        if origin not in self._pools:
            with _route(origin) as route:
                self._pools.setdefault(origin, httpx2.HTTPTransport(**route))
        return self._pools[origin].handle_request(request)

    def close(self) -> None:
        for pool in self._pools.values():
            pool.close()


def route_hugging_face() -> None:
    """Make huggingface_hub and transformers use `RoutedTransport`.

    Nothing changes if no proxy is set, or if the program has given huggingface_hub its own client.
    """
    from huggingface_hub.utils import _http as hub

    if not getproxies().keys() & {"http", "https", "all"}:
        return
    if getattr(hub, "_GLOBAL_CLIENT_FACTORY", None) is hub.default_client_factory:
        options: dict[str, Any] = {"event_hooks": {"request": [hub.hf_request_event_hook]}, "follow_redirects": True}
        hub.set_client_factory(lambda: httpx2.Client(transport=RoutedTransport(), timeout=None, **options))


def _origin(request: httpx2.Request) -> str:
    return f"{request.url.scheme}://{request.url.netloc.decode()}"


@contextmanager
def _route(url: str) -> Iterator[dict[str, Any]]:
    """Yield the transport options for `url`. Errors never quote the proxy's URL, which may contain a password."""
    variable, proxy = proxy_for(url) or ("", None)
    alternative_fix = f"unset {variable}, or add {urlsplit(url).hostname} to NO_PROXY"
    try:
        if proxy is not None and not (urlsplit(proxy).hostname and urlsplit(proxy).port != 0):
            raise ValueError("no host")
        # loading the certificates takes longer than a call on loopback
        yield {"proxy": proxy, "verify": url.lower().startswith("https:")}
    except ImportError:
        fix = f"{pip_command('socksio')}, {alternative_fix}"
        raise LocalError("names a SOCKS proxy, which needs another package", field=variable, fix=fix) from None
    except (ValueError, httpx2.InvalidURL):
        fix = f"write http://HOST:PORT or socks5://HOST:PORT, {alternative_fix}"
        raise LocalError("is not a URL of a proxy", field=variable, fix=fix) from None
    except OSError as error:
        text = f"the certificates cannot be loaded: {error.strerror or error}"
        raise LocalError(text, field="SSL_CERT_FILE", fix="correct or unset it, and SSL_CERT_DIR") from None

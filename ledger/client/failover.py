"""Carries RPC requests to whichever of a server's addresses answers."""

from __future__ import annotations

import ssl
from collections.abc import Callable
from contextlib import suppress

import httpx2
import trio

from ...common.proxies import async_transport
from ...protocol.errors import ChainUnreachable, CyxError, LocalError, NetworkReplaced
from ..limits import RPC_KEEPALIVE_S
from .endpoint import origin
from .locators import locator_of
from .replacement import CHAIN_HEADER, is_other_chain, note_answer
from .routes import current_url, pinned_context, routes_of
from .transport import HttpResponse, RpcTransport

PROBE_STAGGER_S = 0.25
PROBE_TIMEOUT_S = 10.0
LOCATE_AFTER_S = 2.0  # search for a chain after its known addresses have been silent this long
_CHAINS_STATUSES = (200, 429)
_UNAUTHORIZED = 401  # any other status comes from a proxy, or from the address's new owner
_PROBE = b'{"jsonrpc":"2.0","id":0,"method":"getGenesisHash"}'

Connect = Callable[[httpx2.AsyncBaseTransport, str, bool], RpcTransport]
"""Builds a transport from a connection pool, a URL, and whether the certificate is pinned."""


class FailoverTransport:
    """An `RpcTransport` that uses one address until a request to it fails or times out.

    The next one is chosen by a race of harmless probes, so a transaction is never sent twice.
    """

    def __init__(self, url: str, connect: Connect) -> None:
        """Prepare a connection pool per address. Raises LocalError for a URL or a proxy that cannot be used."""
        self._original_url = url
        self._connect = connect
        self._pools: list[httpx2.AsyncBaseTransport] = []
        self._current_route: tuple[str, RpcTransport] | None = None
        self._route_lock = trio.Lock()
        self._use(current_url(url))

    async def post(self, body: bytes) -> HttpResponse:
        """Send a request to the current address, choosing one first if necessary."""
        try:
            response = await self._post(body)
            tag = response.headers.get(CHAIN_HEADER, "")
            if response.status == _UNAUTHORIZED and is_other_chain(self._url, tag):
                raise NetworkReplaced("serves another chain than the invite names")
        except ChainUnreachable as error:
            note_answer(self._original_url, is_other_network=isinstance(error, NetworkReplaced))
            raise
        note_answer(self._original_url, is_other_network=False)
        return response

    async def _post(self, body: bytes) -> HttpResponse:
        route = await self._choose()
        name, transport = route
        try:
            return await transport.post(body)
        except BaseException as error:  # a timeout arrives as a cancellation
            if self._current_route is route and len(self._routes) > 1:
                self._current_route = None
            if isinstance(error, ChainUnreachable) and name != origin(self._original_url):
                error_class = NetworkReplaced if isinstance(error, NetworkReplaced) else ChainUnreachable
                raise error_class(f"at its address {name} {_cause_of(error)}") from None
            raise

    async def locate(self) -> None:
        """Run the chain's locator if the chain is silent or refuses the token. The next request reports a failure."""
        if (search := locator_of(self._original_url)) is None:
            return
        status = 0

        async def probe(failure_event: trio.Event) -> None:
            nonlocal status
            with suppress(ChainUnreachable):
                status = (await self.post(_PROBE)).status
                if status in _CHAINS_STATUSES:
                    return nursery.cancel_scope.cancel()
            failure_event.set()

        async with trio.open_nursery() as nursery:
            failure_event = trio.Event()
            nursery.start_soon(probe, failure_event)
            with trio.move_on_after(LOCATE_AFTER_S):
                await failure_event.wait()
            with suppress(CyxError):
                await search(self._original_url, status == _UNAUTHORIZED)
            nursery.cancel_scope.cancel()

    async def aclose(self) -> None:
        """Close all connections."""
        await _close(self._pools)

    def _use(self, url: str) -> None:
        routes = routes_of(url)
        # Connections are kept alive, since public endpoints limit new ones too.
        options = {"limits": httpx2.Limits(keepalive_expiry=RPC_KEEPALIVE_S)}
        pin: ssl.SSLContext | None = pinned_context(routes.certificate) if routes.certificate else None
        self._pools = [
            async_transport(route_url, **options, **({"verify": pin} if pin else {})) for route_url in routes.urls
        ]
        pairs = zip(routes.urls, self._pools, strict=True)
        self._routes = [(origin(route_url), self._connect(pool, route_url, bool(pin))) for route_url, pool in pairs]
        self._url = url
        self._current_route = self._routes[0] if len(self._routes) == 1 else None

    async def _choose(self) -> tuple[str, RpcTransport]:
        if self._current_route is not None and self._url == current_url(self._original_url):
            return self._current_route
        async with self._route_lock:
            if self._url != (url := current_url(self._original_url)):
                old_pools = self._pools
                try:
                    self._use(url)
                except LocalError as error:
                    raise ChainUnreachable(f"has moved to an address that cannot be used: {error}") from None
                await _close(old_pools)
            self._current_route = self._current_route or await self._race()
            return self._current_route

    async def _race(self) -> tuple[str, RpcTransport]:
        causes = {name: "did not answer in time" for name, _ in self._routes}
        live_routes: list[tuple[str, RpcTransport]] = []
        error_class: type[ChainUnreachable] = ChainUnreachable

        async def probe(route: tuple[str, RpcTransport], failure_event: trio.Event) -> None:
            nonlocal error_class
            try:
                await route[1].post(_PROBE)
            except ChainUnreachable as error:
                causes[route[0]] = _cause_of(error)
                if isinstance(error, NetworkReplaced):
                    error_class = NetworkReplaced
                failure_event.set()
            else:
                live_routes.append(route)
                nursery.cancel_scope.cancel()

        with trio.move_on_after(PROBE_TIMEOUT_S):
            async with trio.open_nursery() as nursery:
                for route in self._routes:
                    failure_event = trio.Event()
                    nursery.start_soon(probe, route, failure_event)
                    with trio.move_on_after(PROBE_STAGGER_S):
                        await failure_event.wait()
        if live_routes:
            return live_routes[0]
        details = "; ".join(f"{name} {cause}" for name, cause in causes.items())
        raise error_class(f"cannot be reached at any of its {len(causes)} addresses: {details}")


def _cause_of(error: ChainUnreachable) -> str:
    return error.cause if isinstance(error, NetworkReplaced) else str(error)


async def _close(pools: list[httpx2.AsyncBaseTransport]) -> None:
    for pool in pools:
        with suppress(OSError):
            await pool.aclose()

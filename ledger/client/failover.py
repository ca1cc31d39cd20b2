"""Carries RPC requests to whichever of a server's addresses answers."""

from __future__ import annotations

import ssl
from collections.abc import Callable
from contextlib import suppress

import httpx2
import trio

from ...common.proxies import async_transport
from ...protocol.errors import ChainUnreachable, CyxError, LocalError
from ..limits import RPC_KEEPALIVE_S
from .endpoint import origin
from .locators import locator_of
from .routes import current_url, pinned_context, routes_of
from .transport import HttpResponse, RpcTransport

PROBE_STAGGER_S = 0.25
PROBE_TIMEOUT_S = 10.0
LOCATE_AFTER_S = 2.0  # of silence at a chain's known addresses
_CHAINS_STATUSES = (200, 401, 429)  # any other is a proxy's, or that of a stranger who has the address now
_PROBE = b'{"jsonrpc":"2.0","id":0,"method":"getGenesisHash"}'

Connect = Callable[
    [httpx2.AsyncBaseTransport, str, bool], RpcTransport
]  # takes a pool, a URL, and whether it is pinned


class FailoverTransport:
    """See RpcTransport. An address is kept until a request to it fails or times out.

    The next one is chosen by a race of harmless probes, so a transaction is never sent twice.
    """

    def __init__(self, url: str, connect: Connect) -> None:
        """Raises LocalError for a URL or a proxy that cannot be used."""
        self._given = url
        self._connect = connect
        self._pools: list[httpx2.AsyncBaseTransport] = []
        self._chosen: tuple[str, RpcTransport] | None = None
        self._choosing = trio.Lock()
        self._use(current_url(url))

    async def post(self, body: bytes) -> HttpResponse:
        """See RpcTransport."""
        name, transport = chosen = await self._choose()
        try:
            return await transport.post(body)
        except BaseException as error:  # a timeout arrives as a cancellation
            if self._chosen is chosen and len(self._routes) > 1:
                self._chosen = None
            if isinstance(error, ChainUnreachable) and name != origin(self._given):
                raise ChainUnreachable(f"at its address {name} {error}") from None
            raise

    async def locate(self) -> None:
        """Have a chain that does not answer searched for, if it has a locator. The next request reports a failure."""
        if (search := locator_of(self._given)) is None:
            return

        async def probe(failed: trio.Event) -> None:
            with suppress(ChainUnreachable):
                if (await self.post(_PROBE)).status in _CHAINS_STATUSES:
                    return nursery.cancel_scope.cancel()
            failed.set()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(probe, failed := trio.Event())
            with trio.move_on_after(LOCATE_AFTER_S):
                await failed.wait()
            with suppress(CyxError):
                await search(self._given)
            nursery.cancel_scope.cancel()

    async def aclose(self) -> None:
        """Close all connections."""
        await _close(self._pools)

    def _use(self, url: str) -> None:
        routes = routes_of(url)
        # Connections are kept alive, since public endpoints limit new ones too.
        options = {"limits": httpx2.Limits(keepalive_expiry=RPC_KEEPALIVE_S)}
        pin: ssl.SSLContext | None = pinned_context(routes.certificate) if routes.certificate else None
        self._pools = [async_transport(one, **options, **({"verify": pin} if pin else {})) for one in routes.urls]
        pairs = zip(routes.urls, self._pools, strict=True)
        self._url, self._routes = url, [(origin(one), self._connect(pool, one, bool(pin))) for one, pool in pairs]
        self._chosen = self._routes[0] if len(self._routes) == 1 else None

    async def _choose(self) -> tuple[str, RpcTransport]:
        if self._chosen is not None and self._url == current_url(self._given):
            return self._chosen
        async with self._choosing:
            if self._url != (url := current_url(self._given)):
                former = self._pools
                try:
                    self._use(url)
                except LocalError as error:
                    raise ChainUnreachable(f"has moved to an address that cannot be used: {error}") from None
                await _close(former)
            self._chosen = self._chosen or await self._race()
            return self._chosen

    async def _race(self) -> tuple[str, RpcTransport]:
        causes = {name: "did not answer in time" for name, _ in self._routes}
        answered: list[tuple[str, RpcTransport]] = []

        async def probe(route: tuple[str, RpcTransport], failed: trio.Event) -> None:
            try:
                await route[1].post(_PROBE)
            except ChainUnreachable as error:
                causes[route[0]] = str(error)
                failed.set()
            else:
                answered.append(route)
                nursery.cancel_scope.cancel()

        with trio.move_on_after(PROBE_TIMEOUT_S):
            async with trio.open_nursery() as nursery:
                for route in self._routes:
                    nursery.start_soon(probe, route, failed := trio.Event())
                    with trio.move_on_after(PROBE_STAGGER_S):
                        await failed.wait()
        if answered:
            return answered[0]
        listed = "; ".join(f"{name} {cause}" for name, cause in causes.items())
        raise ChainUnreachable(f"cannot be reached at any of its {len(causes)} addresses: {listed}")


async def _close(pools: list[httpx2.AsyncBaseTransport]) -> None:
    for pool in pools:
        with suppress(OSError):
            await pool.aclose()

"""The gateway in front of simulated nodes, on a real port and in virtual time."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import httpx
from trio.testing import MockClock

from cyxnode.client.requester.session import JobSession
from cyxnode.gateway.app import GatewayContext, gateway
from cyxnode.gateway.auth.budgets import Budgets
from cyxnode.gateway.auth.keys import Keys
from cyxnode.gateway.routing.dispatcher import Dispatcher
from cyxnode.gateway.routing.market import Market
from cyxnode.gateway.server import serve_app
from cyxnode.protocol.language_model import ModelManifest
from cyxnode.scheduler.wire.supervision import plain_nursery
from support.gateway.api_contract import checked
from support.market.talkers_world import Talkers, talkers


@dataclass
class Gateway:
    """A running gateway with its URL and API key."""

    url: str
    key: str
    context: GatewayContext
    world: Talkers

    def client(self, key: str = "") -> httpx.AsyncClient:
        headers = {"x-api-key": key or self.key}
        return httpx.AsyncClient(base_url=self.url, headers=headers, timeout=3_600, verify=False)  # It uses no TLS.


@asynccontextmanager
async def opened(
    folder: Path, *models: ModelManifest, usd_per_cyx: float = 0.0, **network: Any
) -> AsyncIterator[Gateway]:
    async with talkers(*models, **network) as world, plain_nursery() as nursery:
        market = Market(world.service, usd_per_cyx=usd_per_cyx)
        keys = Keys(folder / "keys")
        context = GatewayContext(
            market,
            Dispatcher(market, nursery),
            Budgets(keys),
            JobSession(world.service, nursery, folder),
        )
        url = await nursery.start(partial(serve_app, checked(gateway(context)), "127.0.0.1", 0))
        yield Gateway(url, keys.add("test"), context, world)
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def opened_with_stopped_clock(folder: Path, clock: MockClock) -> AsyncIterator[Gateway]:
    """Open a gateway for routes that use threads and no node. Virtual time would race ahead while a thread works."""
    async with opened(folder, nodes=1, min_jurors=0) as world:
        threshold = clock.autojump_threshold
        clock.autojump_threshold = math.inf
        try:
            yield world
        finally:
            clock.autojump_threshold = threshold

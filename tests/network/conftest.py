"""Fixtures for each kind of transport and for a local chain."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator

import pytest
import trio

from cyxnode.ledger.local_chain import serve_chain
from support.network.transport_world import World, libp2p_world, memory_world
from support.serving.fork_server import ForkServer, open_fork_server


@pytest.fixture(params=["memory", *(pytest.param(kind, marks=pytest.mark.slow) for kind in ("fast", "library"))])
async def world(request: pytest.FixtureRequest) -> AsyncIterator[World]:
    """Run the test on the in-memory transport, and on libp2p with and without the gossip fast path."""
    async with memory_world() if request.param == "memory" else libp2p_world(fast=request.param == "fast") as one:
        yield one


@pytest.fixture
async def url(nursery: trio.Nursery) -> AsyncIterator[str]:
    """Start a local chain and yield its URL."""
    started: str = await nursery.start(serve_chain, "127.0.0.1", 0, None)
    yield started
    nursery.cancel_scope.cancel()


@pytest.fixture(scope="module")
def fork_server() -> Iterator[ForkServer]:
    """The fork server of all tests in a module that are decorated with `on_fork_server`."""
    with open_fork_server() as server:
        yield server

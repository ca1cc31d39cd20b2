"""A local chain behind a public endpoint, and real JSON-RPC clients of it, for tests in virtual time."""

from __future__ import annotations

from contextlib import asynccontextmanager

import trio

from cyxnode.ledger.client.json_rpc import JsonRpc
from cyxnode.ledger.endpoint.behavior import parse_behavior
from cyxnode.ledger.endpoint.endpoint import InMemoryTransport, PublicEndpoint
from cyxnode.ledger.local_chain import tick


@asynccontextmanager
async def public_chain(behavior, cluster, seed=1):
    """Yield the endpoint, and advance the cluster's slots in the background."""
    endpoint = PublicEndpoint(cluster, parse_behavior(behavior), seed)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(tick, cluster, lambda: cluster.unix_s)
        yield endpoint
        nursery.cancel_scope.cancel()


def connect(endpoint, address="127.0.0.1"):
    """Return a client with no cached state, as in a new process."""
    return JsonRpc(InMemoryTransport(endpoint, address), "the endpoint")

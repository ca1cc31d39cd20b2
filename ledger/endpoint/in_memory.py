"""A client's connection to a `PublicEndpoint` in the same process: real JSON-RPC without a socket, in virtual time."""

from __future__ import annotations

from dataclasses import dataclass

from ..client.transport import HttpResponse
from .endpoint import PublicEndpoint


@dataclass(frozen=True, slots=True)
class InMemoryTransport:
    """An `RpcTransport`. Clients with the same `address` share a rate limit."""

    endpoint: PublicEndpoint
    address: str = "127.0.0.1"

    async def post(self, body: bytes) -> HttpResponse:
        """One HTTP exchange."""
        return await self.endpoint.post(self.address, body)

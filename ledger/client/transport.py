"""How a JSON-RPC request reaches an endpoint: over HTTP, or in memory for tests and the simulator."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Protocol


@dataclass(frozen=True, slots=True)
class HttpResponse:
    """An HTTP response. Header names are in lower case."""

    status: int
    body: bytes
    headers: Mapping[str, str] = field(default_factory=dict)


class RpcTransport(Protocol):
    """Sends requests to an endpoint without retrying them."""

    async def post(self, body: bytes) -> HttpResponse:
        """Send one request and return its response. Raises ChainUnreachable if there is none."""

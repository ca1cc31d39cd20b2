"""Blocks inbound and outbound connections with peers that are banned or on the operator's deny list."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass

import structlog
import trio

from ...protocol.units import NodeId
from ..limits.transport import DENY_LIST_POLL_S, KEEPALIVE_INTERVAL_S
from .bans import Bans
from .deny_list import DenyList

_log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class BlockedPeers:
    """The union of a node's bans and its deny list."""

    bans: Bans
    denied: DenyList | None

    def __contains__(self, node: NodeId) -> bool:
        return bool(self.cause(node))

    def cause(self, node: NodeId) -> str:
        """Return why `node` is blocked, or "" if it is not."""
        if node in self.bans:
            return "is banned here"
        return "is on the deny list" if self.denied is not None and node in self.denied else ""

    async def keep_disconnecting(
        self, connected: Callable[[], Collection[NodeId]], disconnect: Callable[[NodeId], Awaitable[None]]
    ) -> None:
        """Keep disconnecting peers that have become blocked since they connected."""
        async with trio.open_nursery() as nursery:
            while True:
                if self.denied is not None and self.denied.refresh():
                    _log.info("deny_list_changed", peers=len(self.denied.nodes))
                for node in connected():
                    if node in self:
                        nursery.start_soon(disconnect, node)
                await trio.sleep(KEEPALIVE_INTERVAL_S if self.denied is None else DENY_LIST_POLL_S)

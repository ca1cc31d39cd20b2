"""Peers with whom there is no connection, whoever dials: those that are banned, and those of an operator's list."""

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
    """Both of one node."""

    bans: Bans
    denied: DenyList | None

    def __contains__(self, node: NodeId) -> bool:
        return bool(self.cause(node))

    def cause(self, node: NodeId) -> str:
        """Why `node` is one of them; empty if it is not."""
        if node in self.bans:
            return "is banned here"
        return "is on the deny list" if self.denied is not None and node in self.denied else ""

    async def show_out(
        self, connected: Callable[[], Collection[NodeId]], hang_up: Callable[[NodeId], Awaitable[None]]
    ) -> None:
        """Cut the connections of whoever has become one of them, and came in before."""
        async with trio.open_nursery() as nursery:
            while True:
                if self.denied is not None and self.denied.refresh():
                    _log.info("deny_list_changed", peers=len(self.denied.nodes))
                for node in connected():
                    if node in self:
                        nursery.start_soon(hang_up, node)
                await trio.sleep(KEEPALIVE_INTERVAL_S if self.denied is None else DENY_LIST_POLL_S)

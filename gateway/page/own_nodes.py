"""What the nodes of the gateway's owner have earned by working, as the chain has it.

Reading it takes a call to the chain for each node, and a dashboard asks every few seconds: it is kept for OWN_NODES_S.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from ...client.cache import Cache
from ...client.profile import load_key
from ...client.requester.desk import Desk
from ...protocol.errors import LocalError
from ...protocol.units import NodeId, base58
from ..limits import OWN_NODES_MAX, OWN_NODES_S


@dataclass(slots=True)
class OwnNodes:
    """Identities beside the gateway's own that have a stake."""

    desk: Desk
    kept: Cache[None, list[dict[str, object]]] = field(default_factory=lambda: Cache(1, OWN_NODES_S))

    async def told(self) -> list[dict[str, object]]:
        """By name."""
        if (found := self.kept.get(None)) is None:
            self.kept.put(None, found := await self._read())
        return found

    async def _read(self) -> list[dict[str, object]]:
        found = []
        for path in sorted(self.desk.folder.parent.glob("*/key.json"))[:OWN_NODES_MAX]:
            try:
                node = NodeId(load_key(path).node_id)
            except LocalError:
                continue  # what is no key is no node
            purse = await self.desk.service.party.ledger.purse(node)
            if purse is not None and purse.stake:
                # `done` counts whole prices, of which the worker got nine tenths
                money = {"earned": purse.done - purse.done // 10, "balance": purse.balance, "stake": purse.stake}
                figures = {f"{name}_micro_cyx": amount for name, amount in money.items()}
                found.append({"id": base58(node), "name": path.parent.name, **figures})
        return found

"""Caches the accounts that a quote reads, so that a stream of announces does not become one of chain requests."""

from __future__ import annotations

from dataclasses import dataclass, field

import trio

from ....protocol.bounded_dict import BoundedDict
from ....protocol.contract.accounts import JurorRegistry, Purse
from ....protocol.limits.trade import CHAIN_REREAD_S
from ....protocol.units import NodeId
from ...wire.party import Party

REGISTRY_FRESH_S = 60.0  # How long a juror registry with enough jurors stays cached.
PURSES_KEPT_MAX = 64


@dataclass(slots=True)
class ChainCache:
    """The juror registries and escrow accounts that one node has read."""

    party: Party
    latest_own_purse: Purse | None = None  # However old it is.
    _registries: dict[bytes, tuple[float, int, JurorRegistry]] = field(default_factory=dict)
    _registered_nodes: dict[bytes, frozenset[NodeId]] = field(default_factory=dict)
    _purses: BoundedDict[NodeId, tuple[float, Purse]] = field(default_factory=lambda: BoundedDict(PURSES_KEPT_MAX))

    async def registry(self, pool: bytes, max_age_s: float = REGISTRY_FRESH_S) -> tuple[int, JurorRegistry]:
        """Return the slot at which a pool's juror registry was read, and the registry."""
        cached = self._registries.get(pool)
        if cached is None or trio.current_time() - cached[0] >= max_age_s:
            slot = await self.party.ledger.slot()
            cached = self._registries[pool] = trio.current_time(), slot, await self.party.ledger.roll(pool)
            self._registered_nodes[pool] = frozenset(registration.key for registration in cached[2].places)
        return cached[1], cached[2]

    def known_pool_size(self, pool: bytes) -> int:
        """Return the number of a pool's registered nodes when they were last read, or 0."""
        return len(self._registries[pool][2].places) if pool in self._registries else 0

    def is_registered(self, pool: bytes, node: NodeId) -> bool:
        """Return whether a node was in a pool's registry when that was last read."""
        return node in self._registered_nodes.get(pool, ())

    async def purse(self, owner: NodeId) -> Purse | None:
        """Return an escrow account, cached for a second however many jobs its owner announces.

        Absence is not cached.
        """
        cached = self._purses.get(owner)
        if cached is None or trio.current_time() - cached[0] >= CHAIN_REREAD_S:
            purse = await self.party.ledger.purse(owner)
            if purse is None:
                return None
            cached = self._purses[owner] = trio.current_time(), purse
            if owner == self.party.me:
                self.latest_own_purse = purse
        return cached[1]

    def expire_own_purse(self) -> None:
        self._purses.pop(self.party.me, None)

"""Adds to a node's stake when a deposit needs more."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

import structlog
import trio

from ...protocol.errors import CyxError
from ...protocol.limits.deal import STAKE_RETRY_S, STAKE_STEP
from ...protocol.ports.ledger import Faucet, Ledger
from .funding import fill_purse

FreeStake = Callable[[int], Awaitable[bool]]
"""Tries to make the given amount of stake available, and returns whether it succeeded."""
log = structlog.get_logger()


async def fixed_stake(amount: int) -> bool:
    """Decline to add stake. This is the `FreeStake` of a node whose stake is fixed."""
    return False


@dataclass(slots=True)
class StakeKeeper:
    """Adds stake on demand if `grows` is set, from the node's earnings, then its wallet, then a `faucet`.

    Any buyer's announce can trigger this, and stake can be lost as a deposit, so it is enabled only for test money.
    Stake is added in multiples of STAKE_STEP to keep the number of transactions low.
    """

    ledger: Ledger
    grows: bool
    faucet: Faucet | None = None
    _last_failure: tuple[float, float] = (math.inf, 0.0)  # The last total that failed, and when to retry it.
    _lock: trio.Lock = field(default_factory=trio.Lock)

    async def free(self, amount: int) -> bool:
        """Try to make `amount` of stake available, and return whether it is."""
        if not self.grows or (purse := await self.ledger.purse(self.ledger.signer)) is None:
            return False
        return purse.free_stake >= amount or await self._raise_to(purse.stake - purse.free_stake + amount)

    async def _raise_to(self, total: int) -> bool:
        """Raise the stake to at least `total`, and return whether that succeeded."""
        total = -(-total // STAKE_STEP) * STAKE_STEP
        async with self._lock:
            if total >= self._last_failure[0] and trio.current_time() < self._last_failure[1]:
                return False
            try:
                if await fill_purse(self.ledger, "stake", "the stake is short by", stake=total, faucet=self.faucet):
                    log.info("stake raised", stake=total)
            except CyxError as error:
                self._last_failure = total, trio.current_time() + STAKE_RETRY_S
                log.info("could not raise the stake", stake=total, cause=str(error))
                return False
            return True

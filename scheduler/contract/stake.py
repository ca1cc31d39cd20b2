"""Adds to a node's stake when a deposit needs more."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

import structlog
import trio

from ...protocol.errors import CyxError
from ...protocol.limits.deal import STAKE_AGAIN_S, STAKE_STEP
from ...protocol.ports.ledger import Faucet, Ledger
from .funding import fill_purse

FreeStake = Callable[[int], Awaitable[bool]]
"""Tries to have so much stake free, and returns whether it is."""
log = structlog.get_logger()


async def fixed_stake(amount: int) -> bool:
    """The `FreeStake` of a node that never adds any."""
    return False


@dataclass(slots=True)
class StakeKeeper:
    """The money comes from the node's earnings, then its wallet, then a `faucet`. Nothing is added unless it `grows`.

    Any buyer's announcement can make it stake more, and staked money can be lost as a deposit. So only test money
    grows. It goes in steps, so that the transactions are few."""

    ledger: Ledger
    grows: bool
    faucet: Faucet | None = None
    _failed: tuple[float, float] = (math.inf, 0.0)  # a total that could not be had, and when to try it again
    _adding: trio.Lock = field(default_factory=trio.Lock)

    async def free(self, amount: int) -> bool:
        """See `FreeStake`."""
        if not self.grows or (purse := await self.ledger.purse(self.ledger.signer)) is None:
            return False
        return purse.free_stake >= amount or await self._raise_to(purse.stake - purse.free_stake + amount)

    async def _raise_to(self, total: int) -> bool:
        """Whether so much is staked now."""
        total = -(-total // STAKE_STEP) * STAKE_STEP
        async with self._adding:
            if total >= self._failed[0] and trio.current_time() < self._failed[1]:
                return False
            try:
                if await fill_purse(self.ledger, "stake", "the stake is short by", stake=total, faucet=self.faucet):
                    log.info("stake raised", stake=total)
            except CyxError as error:
                self._failed = total, trio.current_time() + STAKE_AGAIN_S
                log.info("could not raise the stake", stake=total, cause=str(error))
                return False
            return True

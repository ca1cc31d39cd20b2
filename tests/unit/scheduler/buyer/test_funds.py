"""Money for several orders of one buyer at a time."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio

from cyxnode.ledger.journal import MemoryJournal
from cyxnode.protocol.contract.accounts import Wallet
from cyxnode.protocol.contract.instructions import Deposit
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.limits.job import CONTRACT_LAMPORTS
from cyxnode.protocol.ports.ledger import Ledger
from cyxnode.protocol.units import MicroCyx, NodeId
from cyxnode.scheduler.buyer.bookkeeper import Bookkeeper
from cyxnode.scheduler.buyer.funds import Funds
from cyxnode.scheduler.buyer.quote import Quote
from cyxnode.simulation.world.clock import VirtualClock
from support.market.node_world import wish

WISH = Quote(wish(), MicroCyx(1_000))
EACH = WISH.cost_limit


class TwoPockets:
    """A wallet, and a purse that deposits go to."""

    signer = NodeId(bytes(32))

    def __init__(self, micro_cyx: int) -> None:
        self.cyx, self.sol, self.purse_cyx, self.purse_sol = micro_cyx, 10**9, 0, 0

    async def purse(self, owner: NodeId) -> Any:
        await trio.lowlevel.checkpoint()
        return SimpleNamespace(balance=self.purse_cyx, stake=0, lamports=self.purse_sol)

    async def wallet(self, owner: bytes) -> Wallet:
        await trio.lowlevel.checkpoint()
        return Wallet(self.sol, MicroCyx(self.cyx))

    async def submit(self, deposit: Deposit) -> str:
        await trio.lowlevel.checkpoint()
        self.cyx, self.purse_cyx = self.cyx - deposit.amount, self.purse_cyx + deposit.amount
        self.sol, self.purse_sol = self.sol - deposit.lamports, self.purse_sol + deposit.lamports
        return "sent"


def funds_of(pockets: TwoPockets) -> Funds:
    ledger = cast(Ledger, pockets)
    return Funds(ledger, Bookkeeper(ledger, MemoryJournal(), VirtualClock(0)))


async def test_orders_that_are_for_sale_together_are_covered_together() -> None:
    pockets = TwoPockets(10 * EACH)
    funds = funds_of(pockets)
    async with trio.open_nursery() as nursery:
        for number in (1, 2):
            nursery.start_soon(funds.cover, number, WISH)
    assert (pockets.purse_cyx, pockets.purse_sol) == (2 * EACH, 2 * CONTRACT_LAMPORTS)
    funds.release(1)
    assert await funds.cover(3, WISH) == ""


async def test_an_order_that_cannot_be_paid_binds_no_money() -> None:
    pockets = TwoPockets(EACH)
    funds = funds_of(pockets)
    assert await funds.cover(1, WISH)
    with pytest.raises(LocalError, match="budget and fees"):
        await funds.cover(2, WISH)
    assert await funds.cover(1, WISH) == ""

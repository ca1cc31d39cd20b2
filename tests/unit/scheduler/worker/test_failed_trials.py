"""A trial that fails: the buyer is held responsible for its order, and not for the seller's device."""

from __future__ import annotations

import pytest
import trio

from cyxnode.protocol.errors import DeviceFailed, ExecutionFailed
from cyxnode.protocol.limits.trade import EMPTY_AWARDS_MAX
from cyxnode.scheduler.contract.events import Declined
from support.market.sale_world import announce, sale, world


@pytest.mark.parametrize(
    ("error", "reason", "ignored"),
    [(DeviceFailed("CUDA error: out of memory"), "DRAINING", False), (ExecutionFailed("killed"), "ORDER", True)],
)
async def test_a_buyer_is_ignored_for_a_failing_order_but_not_for_a_failing_device(
    autojump_clock, error, reason, ignored
):
    async with world() as market:
        seller = await market.seller()
        buyer = await market.buyer()
        seller.compute.fails = error
        for number in range(1, EMPTY_AWARDS_MAX + 1):
            job_sale, events = sale(buyer, announce(number))
            with trio.move_on_after(5):
                await job_sale.run()
            assert [(event.code, event.hint) for _, event in events if isinstance(event, Declined)] == [
                (reason, f"it declined: {error}")
            ]
        assert bool(seller.bidder.ignored["train"].nodes(seller.bidder.now_ms())) == ignored
        assert not market.chain.program.contracts

"""A trial that fails: the buyer is held responsible for its order, and not for the seller's device."""

from __future__ import annotations

import pytest
import trio

from cyxnode.protocol.errors import ChainUnreachable, DeviceFailed, ExecutionFailed
from cyxnode.protocol.limits.trade import EMPTY_AWARDS_MAX
from cyxnode.scheduler.contract.events import Declined
from cyxnode.scheduler.worker.queue_bids import QueueBidder
from support.market.node_world import sample_request
from support.market.queue_world import shared_machine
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
        assert bool(seller.quoter.ignored["train"].nodes(seller.bidder.now_ms())) == ignored
        assert not market.chain.program.contracts


@pytest.mark.slow
async def test_a_members_node_that_loses_the_chain_at_the_award_declines(autojump_clock, monkeypatch):
    async def lose_chain(_bidder, _award):
        raise ChainUnreachable("the chain is silent")

    monkeypatch.setattr(QueueBidder, "check_award", lose_chain)
    async with shared_machine() as machine:
        result = await machine.detach(await machine.buyer("ada"), sample_request(20))
        assert "the chain is silent" in result.reason

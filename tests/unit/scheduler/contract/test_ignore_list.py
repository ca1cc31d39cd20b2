"""Which peers are ignored, and for how long."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace

import trio
from trio.testing import MockClock

from cyxnode.protocol.limits.trade import EMPTY_AWARDS_MAX, IGNORED_MAX
from cyxnode.protocol.order import ConversationOrder, encode_order, order_hash
from cyxnode.protocol.pool_ids import model_pool
from cyxnode.protocol.units import NodeId
from cyxnode.scheduler.buyer.auction.effects import Sold
from cyxnode.scheduler.buyer.auction.sale import Sales
from cyxnode.scheduler.contract.events import Declined
from cyxnode.scheduler.contract.ignore_list import IgnoreList
from support.market.sale_world import Seller, announce, sale, world

ONE = NodeId(b"1" * 32)
POOL = model_pool(bytes(32))


def test_an_ignored_peer_expires_after_ten_minutes() -> None:
    ignored = IgnoreList()
    ignored.ignore(ONE, 5_000)
    assert (ignored.remaining_s(ONE, 5_000), ignored.remaining_s(ONE, 604_999), ignored.remaining_s(ONE, 605_000)) == (
        600,
        1,
        0,
    )
    assert (ignored.nodes(604_999), ignored.nodes(605_000)) == ({ONE}, set())


def test_a_peer_is_ignored_after_two_consecutive_failures() -> None:
    ignored = IgnoreList()
    ignored.record_failure(ONE, 0)
    ignored.record_success(ONE)
    ignored.record_failure(ONE, 0)
    assert not ignored.nodes(0)
    ignored.record_failure(ONE, 0)
    assert ignored.nodes(0) == {ONE}


def test_the_ignore_list_is_bounded() -> None:
    ignored = IgnoreList()
    for number in range(IGNORED_MAX + 5):
        ignored.ignore(NodeId(number.to_bytes(32, "big")), 0)
        ignored.record_failure(NodeId(number.to_bytes(32, "little")), 0)
    assert len(ignored.nodes(0)) == len(ignored._failures) == IGNORED_MAX


async def test_a_seller_can_win_a_running_sale_once_it_is_no_longer_ignored(autojump_clock: MockClock) -> None:
    async with world() as market:
        seller = await market.seller()
        buyer = await market.buyer()
        buyer.ignored.ignore(seller.me, buyer.party.wire.clock.monotonic_ms(), 10)
        assert isinstance(await sale(buyer, announce())[0].run(), Sold)


async def test_a_buyer_is_not_ignored_when_our_model_has_gone_since_we_bid(autojump_clock, monkeypatch) -> None:
    async with conversation_market() as (seller, buyer):

        def withdraw_after_download(*_) -> None:
            seller.compute.pools = ()

        monkeypatch.setattr("cyxnode.scheduler.worker.awards.order_fetch.check_not_evicted", withdraw_after_download)
        for number in range(1, EMPTY_AWARDS_MAX + 1):
            seller.compute.pools = (POOL,)
            assert await decline_hints(buyer, number) == ["it declined: this node no longer serves the model"]
        assert not seller.quoter.ignored["converse"].nodes(seller.bidder.now_ms())


@asynccontextmanager
async def conversation_market() -> AsyncIterator[tuple[Seller, Sales]]:
    """Yield a seller that offers only conversations, and a buyer."""
    async with world() as market:
        seller = await market.seller(pool=POOL)
        offer = replace(seller.bidder.offer(POOL, ()), kinds=frozenset(("converse",)))
        seller.bidder.offer = lambda *_: offer
        yield seller, await market.buyer()


async def decline_hints(buyer: Sales, number: int) -> list[str]:
    """Run a sale for 5 s, and return the hints of its declines."""
    order = encode_order(ConversationOrder(model=bytes(32), secret=bytes(32)))
    job_sale, events = sale(
        buyer, announce(number, kind="converse", pool=POOL, spec_hash=order_hash(order), data_mb=0), order
    )
    with trio.move_on_after(5):
        await job_sale.run()
    return [event.hint for _, event in events if isinstance(event, Declined)]

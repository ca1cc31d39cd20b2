"""Only the winners of an auction may fetch its order."""

from __future__ import annotations

from itertools import count
from types import SimpleNamespace
from typing import cast

import pytest

from contract_model.chain import CONFIG
from cyxnode.protocol.envelope.envelope import open_as
from cyxnode.protocol.errors import Refusal
from cyxnode.protocol.messages.deal import OrderAnswer, OrderRequest
from cyxnode.protocol.units import NodeId
from cyxnode.scheduler.buyer.auction.auction import Auction
from cyxnode.scheduler.buyer.auction.effects import Sold
from cyxnode.scheduler.buyer.auction.sale import Sale
from cyxnode.scheduler.wire.party import Party
from cyxnode.scheduler.wire.protocols import ORDER as PROTOCOL
from support.market.sale_world import ORDER, announce, sale, world


async def test_a_winner_gets_the_order_while_it_is_for_sale(autojump_clock: object) -> None:
    async with world() as market:
        seller = await market.seller()
        sales = await market.buyer()
        thief = await market.party()
        job_sale, _ = sale(sales, announce())
        outcome = await job_sale.run()
        assert isinstance(outcome, Sold) and job_sale.admitted == {seller.me}
        job = outcome.contract.job

        async def ask(party: Party, award: bytes) -> bytes:
            request = party.wire.seal(OrderRequest(job=job, award=award))
            answer = await party.wire.transport.request(sales.party.me, PROTOCOL, request, timeout_s=2)
            return open_as(answer, CONFIG.genesis, OrderAnswer).message.order

        with pytest.raises(Refusal, match="no longer"):
            await ask(seller.party, outcome.award)
        admitted = list[NodeId]()
        sales.sales[job] = cast(Sale, SimpleNamespace(order=ORDER, attached_blobs=(), admit=admitted.append))
        for party, award, why in (
            (thief, outcome.award, "is for another worker or"),
            (thief, b"", "invalid award"),
            (thief, b"junk", "invalid award"),
            (thief, thief.wire.seal(OrderRequest(job=job)), "invalid award"),
        ):
            with pytest.raises(Refusal, match=why):
                await ask(party, award)
        assert not admitted
        assert await ask(seller.party, outcome.award) == ORDER
        assert admitted == [seller.me]


async def test_a_deadline_may_pass_between_two_readings_of_the_clock(autojump_clock, monkeypatch):
    readings = count()
    read_clock = Sale._now_ms
    monkeypatch.setattr(Sale, "_now_ms", lambda self: read_clock(self) + next(readings))
    next_wake_ms = Auction.next_wake_ms
    early_wakes = iter([True] * 3)
    monkeypatch.setattr(
        Auction,
        "next_wake_ms",
        lambda self, now_ms: now_ms + 0.5 if next(early_wakes, 0) else next_wake_ms(self, now_ms),
    )
    async with world() as market:
        await market.seller()
        job_sale, _ = sale(await market.buyer(), announce())
        assert isinstance(await job_sale.run(), Sold)

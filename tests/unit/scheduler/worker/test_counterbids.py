"""In a large pool, nodes that were not asked bid if they would win, so jobs go to the cheapest nodes."""

from itertools import islice

import pytest
import trio
from msgspec import structs

from contract_model.chain import CYX
from cyxnode.protocol.contract.statements import job_id
from cyxnode.protocol.envelope.envelope import Signed
from cyxnode.protocol.envelope.gossip import trade_topic
from cyxnode.protocol.evidence.ranking import asked, audit, counterbid_delay_ms, counterbids_window_ms
from cyxnode.protocol.limits.trade import (
    AUCTION_HEARD_S,
    AUCTIONS_HEARD_MAX,
    COUNTERBIDS_MAX_S,
    FIRST_ASKED,
    REOPENINGS_MAX,
)
from cyxnode.protocol.messages.trade import Announce, Award, Bid, NoBid, Reason
from cyxnode.scheduler.contract.events import Reached
from cyxnode.scheduler.contract.market import MarketTopics
from cyxnode.scheduler.wire.protocols import ORDER
from cyxnode.scheduler.worker.bidding.open_auctions import OpenAuctions
from cyxnode.scheduler.worker.bidding.rule_pricing import RulePricer
from support.market.sale_world import CONFIG, POOL, announce, sale, world

BUYER = b"b" * 32
JOB_1 = b"1" * 32
JOB_2 = b"2" * 32
SELLERS = 30
POOL_SIZE = 150


def auctions_with_bids(prices_by_job):
    auctions = OpenAuctions()
    for job, prices in prices_by_job.items():
        auctions.on_announce(job, Signed(BUYER, announce(), b""), 0)
        for node, price in prices.items():
            auctions.on_bid(node, Bid(job, price * 10**6, 0, 100_000, 0, 0), 0)
    return auctions


def leading_nodes(auctions, me=b"bystander", free_slots=1):
    return {job: leader and leader.node for job, leader in auctions.leaders(me, free_slots).items()}


def test_a_node_sees_itself_lead_as_many_auctions_as_it_has_free_slots():
    auctions = auctions_with_bids({job: {b"A": 2} for job in (JOB_1, JOB_2, b"3" * 32)})
    assert list(leading_nodes(auctions, b"A", 2).values()) == [b"A", b"A", None]
    auctions.on_award(BUYER, JOB_1, b"A", 0)
    assert list(leading_nodes(auctions, b"A", 1).values()) == [b"A", None]


def test_a_node_leads_only_one_auction_in_whatever_order_they_were_heard():
    first = {JOB_1: {b"A": 2, b"C": 7}}
    second = {JOB_2: {b"A": 2, b"B": 5}}
    assert (
        leading_nodes(auctions_with_bids(first | second))
        == leading_nodes(auctions_with_bids(second | first))
        == {JOB_1: b"A", JOB_2: b"B"}
    )


def test_only_the_buyers_award_ends_the_bidding_and_only_the_winners_decline_opens_it_again():
    auctions = auctions_with_bids({JOB_1: {b"A": 2, b"C": 7}, JOB_2: {b"A": 2, b"B": 5}})
    auctions.on_award(b"stranger", JOB_2, b"A", 0)
    assert leading_nodes(auctions) == {JOB_1: b"A", JOB_2: b"B"}
    auctions.on_award(BUYER, JOB_2, b"A", 0)
    auctions.on_decline(b"stranger", JOB_2, 0)
    assert leading_nodes(auctions) == {JOB_1: b"C"}
    auctions.on_decline(b"A", JOB_2, 0)
    assert leading_nodes(auctions) == {JOB_1: b"A", JOB_2: b"B"}


def test_a_bid_above_the_buyers_limit_leads_nothing():
    assert leading_nodes(auctions_with_bids({JOB_1: {b"A": 11}})) == {JOB_1: None}


def test_a_node_follows_few_auctions_and_forgets_them():
    auctions = auctions_with_bids({bytes([index]) * 32: {} for index in range(2 * AUCTIONS_HEARD_MAX)})
    assert len(auctions.by_job) == AUCTIONS_HEARD_MAX
    auctions.forget_ended(1_000 * AUCTION_HEARD_S + 1)
    assert not auctions.by_job


def test_the_buyer_waits_for_the_last_turn_and_not_at_all_in_a_small_pool():
    assert counterbids_window_ms(FIRST_ASKED) == 0
    for pool_size in (20, 300, 4_096):
        delays_ms = [counterbid_delay_ms(JOB_1, bytes([index]) * 32, pool_size) for index in range(256)]
        assert max(delays_ms) < counterbids_window_ms(pool_size) < 1_000 * COUNTERBIDS_MAX_S


async def large_pool(market):
    """Add sellers, cheapest first, and enough idle registrations that an announce asks only a few of them."""

    async def work_for_ever(contract):
        await trio.sleep_forever()

    sellers = [await market.seller(rate=10_000 + 1_000 * index, engage=work_for_ever) for index in range(SELLERS)]
    for index in range(POOL_SIZE - SELLERS - 3):
        market.chain.fund(bytes([100 + index]) * 32, stake=10**8, pools=(POOL,))
    return sellers


async def test_the_cheapest_free_node_wins_although_it_was_not_asked_and_most_nodes_stay_silent(autojump_clock):
    async with world() as market:
        sellers = await large_pool(market)
        buyer = await market.buyer()
        await trio.sleep(5)
        unasked_winners = 0
        for number in range(1, 4):
            job_sale, _ = sale(buyer, announce(number))
            outcome = await job_sale.run()
            assert outcome.contract.worker == sellers[number - 1].me
            assert len(audit(outcome.award, CONFIG.genesis, buyer.party.ledger.program).ranking) < SELLERS / 2
            unasked_winners += not asked(job_sale.job, outcome.contract.worker, 0, POOL_SIZE)
        assert unasked_winners


async def test_the_leading_node_connects_to_the_buyer_before_its_award_and_dearer_nodes_do_not(autojump_clock):
    async with world() as market:
        sellers = await large_pool(market)
        buyer = await market.buyer()
        early_askers = []
        serve_order = buyer.party.wire.transport._inbound.handle

        async def record_asker(protocol, stream):
            if protocol == ORDER and not job_sale.admitted and not job_sale._awards:
                early_askers.append(stream.peer)
            await serve_order(protocol, stream)

        buyer.party.wire.transport._inbound.handle = record_asker
        await trio.sleep(5)
        await buyer.party.wire.transport.disconnect(sellers[0].me)
        job_sale, _ = sale(buyer, announce())
        assert (await job_sale.run()).contract.worker == sellers[0].me
        assert sellers[0].me in early_askers and len(early_askers) <= 2


async def test_a_burst_spreads_over_the_cheapest_nodes_with_few_awards(autojump_clock):
    """Eight buyers award in the same instant. One whose winner is taken falls back on the bids that it has."""
    async with world() as market:
        sellers = await large_pool(market)
        sales = [sale(await market.buyer(), announce()) for _ in range(8)]
        await trio.sleep(5)
        async with trio.open_nursery() as nursery:
            for job_sale, _ in sales:
                nursery.start_soon(job_sale.run)
        assert all(seller.engaged for seller in sellers[:7])
        stages = [event.stage for _, events in sales for _, event in events if isinstance(event, Reached)]
        assert stages.count("awarded") < 2 * len(sales)


async def test_a_node_that_is_taken_withdraws_its_other_bids_and_bids_again_when_it_is_free(autojump_clock):
    async with world() as market:
        seller = await market.seller()
        for index in range(FIRST_ASKED):
            market.chain.fund(bytes([100 + index]) * 32, stake=10**8, pools=(POOL,))
        job_sale, events = sale(await market.buyer(), announce())
        await trio.sleep(5)
        market.nursery.start_soon(job_sale.run)
        while not seller.bidder.bid_log.counts["bid"]:  # noqa: ASYNC110
            await trio.sleep(0.01)
        seller.leaser.take(JOB_1, "train", POOL)
        await trio.sleep(3)
        assert "awarded" not in [event.stage for _, event in events if isinstance(event, Reached)]
        seller.leaser.leave(JOB_1)
        await trio.sleep(5)
        assert len(seller.engaged) == 1


async def test_a_winner_withdraws_its_other_bids_without_waiting_for_its_next_poll(autojump_clock, monkeypatch):
    monkeypatch.setattr("cyxnode.protocol.limits.trade.COUNTERBID_POLL_S", 60)
    async with world() as market:
        seller = await market.seller()
        seller.data.delay_s = 10
        for index in range(FIRST_ASKED):
            market.chain.fund(bytes([100 + index]) * 32, stake=10**8, pools=(POOL,))
        first_sale, _ = sale(await market.buyer(), announce())
        second_sale, events = sale(await market.buyer(), announce())
        await trio.sleep(5)
        for count, job_sale in enumerate((first_sale, second_sale), 1):
            market.nursery.start_soon(job_sale.run)
            while seller.bidder.bid_log.counts["bid"] < count:  # noqa: ASYNC110
                await trio.sleep(0.01)
            await trio.sleep(0.1)
        await trio.sleep(3)
        assert list(seller.leaser.active_leases) == [first_sale.job]
        assert "awarded" not in [event.stage for _, event in events if isinstance(event, Reached)]


async def test_ever_lower_false_bids_delay_an_award_only_briefly(autojump_clock):
    async with world() as market:
        sellers = await large_pool(market)
        liars = [await market.party() for _ in range(12)]
        job_sale, events = sale(await market.buyer(), announce())

        async def underbid():
            for index, liar in enumerate(liars):
                await trio.sleep(0.4)
                await liar.wire.publish(trade_topic(POOL), Bid(job_sale.job, 1_000 - index, 0, 100_000, 0, 0))

        await trio.sleep(5)
        began_at_s = trio.current_time()
        market.nursery.start_soon(underbid)
        outcome = await job_sale.run()
        assert outcome.contract.worker in [seller.me for seller in sellers]
        awarded_at_s = next(at_s for at_s, event in events if isinstance(event, Reached) and event.stage == "awarded")
        assert COUNTERBIDS_MAX_S < awarded_at_s - began_at_s < COUNTERBIDS_MAX_S + 1.5


async def sell_in_turn(market, sellers, count):
    """Sell jobs for which the cheapest seller is not asked, one at a time, and return each winner's index."""
    buyer = await market.buyer()
    await trio.sleep(5)
    numbers = (number for number in range(1, 99) if not asked(job_id(buyer.party.me, number), sellers[0].me, 1, 200))
    winners = []
    for number in islice(numbers, count):
        outcome = await sale(buyer, announce(number))[0].run()
        winners.append([seller.me for seller in sellers].index(outcome.contract.worker))
        await trio.sleep(AUCTION_HEARD_S + 2)
        sellers[winners[-1]].leaser.leave(outcome.contract.job)
    return winners


async def start_liar(market, *, is_registered=True, on_award=None, **bid_changes):
    """Add a key that answers each announce with a bid of one micro-CYX, and calls `on_award` when it wins."""
    party = await market.party()
    if is_registered:
        market.chain.fund(party.me, stake=200 * CYX, pools=(POOL,))

    def on_message(signed):
        if isinstance(signed.message, Announce):
            bid = structs.replace(Bid(job_id(signed.sender, signed.message.number), 1, 0, 1_000, 0, 0), **bid_changes)
            market.nursery.start_soon(party.wire.publish, trade_topic(POOL), bid)
        elif isinstance(signed.message, Award) and signed.message.worker == party.me and on_award is not None:
            market.nursery.start_soon(on_award, party, signed.message)

    async def listen():
        async with MarketTopics(party).subscribe(POOL, on_message):
            await trio.sleep_forever()

    market.nursery.start_soon(listen)


@pytest.mark.parametrize(
    "liar",
    [{"is_registered": False}, {"starts_in_ms": 3_600_000}, {"done": 10**12}, {}],
    ids=["no stake", "late start", "false record", "silent"],
)
async def test_a_bid_that_cannot_win_does_not_silence_the_cheapest_node(autojump_clock, liar):
    async with world() as market:
        sellers = await large_pool(market)
        await start_liar(market, **liar)
        assert await sell_in_turn(market, sellers, 1) == [0]


async def test_a_key_that_pretends_to_be_taken_silences_a_node_only_once(autojump_clock):
    async def decline_with_a_fake_award(party, award):
        await party.wire.publish(trade_topic(POOL), structs.replace(award, job=bytes(32)))
        await party.wire.publish(trade_topic(POOL), NoBid(job=award.job, reason=Reason.BUSY, hint=""))

    async with world() as market:
        sellers = await large_pool(market)
        await start_liar(market, on_award=decline_with_a_fake_award)
        first_winner, *later_winners = await sell_in_turn(market, sellers, 3)
        assert first_winner > 0, "the lie works"
        assert later_winners == [0, 0]


def test_a_reopening_is_recognized_after_a_winner_has_stalled_and_a_copy_is_not_one():
    auctions = auctions_with_bids({JOB_1: {b"A": 2}})
    auctions.on_announce(JOB_1, Signed(BUYER, announce(), b""), 100)
    assert auctions.by_job[JOB_1].cost_to_beat is None
    auctions.forget_ended(60_000)
    auctions.on_announce(JOB_1, Signed(BUYER, announce(sent_at_ms=60_000, cost_to_beat=77), b""), 60_000)
    assert auctions.by_job[JOB_1].cost_to_beat == 77


async def test_the_pool_hears_only_the_winning_bid_again_and_the_buyer_keeps_them_all(autojump_clock):
    async with world() as market:
        sellers = await large_pool(market)
        buyer = await market.buyer()
        job_sale, _ = sale(buyer, announce())
        messages = []
        async with sellers[-1].market.subscribe(POOL, messages.append):
            await trio.sleep(5)
            outcome = await job_sale.run()
        [raw] = [signed.raw for signed in messages if isinstance(signed.message, Award)]
        heard, kept = (audit(award, CONFIG.genesis, buyer.party.ledger.program) for award in (raw, outcome.award))
        assert (len(heard.ranking), heard.fault, heard.terms) == (1, "", outcome.contract.terms)
        assert len(kept.ranking) == sum(isinstance(signed.message, Bid) for signed in messages) > 1


async def test_more_false_bids_than_reopenings_silence_the_cheapest_node_only_once(autojump_clock):
    async def decline(party, award):
        await party.wire.publish(trade_topic(POOL), NoBid(job=award.job, reason=Reason.PRICE, hint=""))

    async with world() as market:
        sellers = await large_pool(market)
        for step in range(REOPENINGS_MAX + 1):
            await start_liar(market, on_award=decline, price=1 + 100_000 * step)
        assert (await sell_in_turn(market, sellers, 3))[1:] == [0, 0]


def test_a_second_reopening_counts_although_a_stalled_winner_has_outlasted_the_bids():
    auctions = OpenAuctions()
    terms = announce()
    job = job_id(BUYER, terms.number)
    auctions.on_announce(job, Signed(BUYER, terms, b""), 0)
    assert auctions.forget_ended(60_000)
    for now_ms, cost_to_beat in ((60_000, 200), (61_000, 900)):
        reopening = structs.replace(terms, sent_at_ms=terms.sent_at_ms + now_ms, cost_to_beat=cost_to_beat)
        auctions.on_announce(job, Signed(BUYER, reopening, b""), now_ms)
    assert auctions.by_job[job].cost_to_beat == 900


async def test_a_reopening_does_not_ask_a_price_rule_again(autojump_clock):
    prices = []

    async def falling_rule(job, node, market):
        prices.append(0.5 - 0.01 * len(prices))
        return prices[-1]

    async with world() as market:
        cheapest, *_ = sellers = await large_pool(market)
        wire = cheapest.bidder.party.wire
        cheapest.bidder.quoter.rule_pricer = RulePricer(falling_rule, wire, 1, cheapest.leaser.count_slots)
        await start_liar(market, done=10**12)
        assert (await sell_in_turn(market, sellers, 1), prices) == ([0], [0.5])

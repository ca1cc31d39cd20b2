"""A node bids what its owner's price rule says, keeps that bid, and shows the rule what it has seen."""

import pytest
import trio

from contract_model.chain import CYX
from cyxnode.protocol.ports.price_rule import PriceRuleFailed
from cyxnode.protocol.units import base58
from cyxnode.scheduler.buyer.auction.effects import Unsold
from cyxnode.scheduler.worker.bidding.rule_pricing import RulePricer
from support.market.sale_world import POOL, announce, sale, world


async def seller_with_rule(market, answers, **options):
    """Add a seller whose rule returns or raises each of `answers` in turn. Return it, and the rule's arguments."""
    seller = await market.seller(**options)
    calls = []

    async def rule(job, node, seen_market):
        calls.append((job, node, seen_market))
        if isinstance(answer := answers[len(calls) - 1], Exception):
            raise answer
        return answer

    seller.quoter.rule_pricer = RulePricer(rule, seller.party.wire, 4_000, seller.leaser.count_slots)
    return seller, calls


async def sell(buyer, number):
    await trio.sleep(2)
    return await sale(buyer, announce(number))[0].run()


async def test_the_contract_has_the_rules_price_although_the_rule_would_ask_more_at_the_award(autojump_clock):
    async with world() as market:
        _, calls = await seller_with_rule(market, [0.25, 9.0])
        assert (await sell(await market.buyer(), 1)).contract.terms.work_price == CYX // 4
        assert len(calls) == 1


@pytest.mark.parametrize(
    ("answer", "cause"),
    [
        (None, "its price rule declines this job"),
        (PriceRuleFailed("secret.py, line 3"), "its price rule has failed"),
        (11.0, "charges at least 11"),
        (1e300, "charges at least"),
    ],
)
async def test_a_job_without_a_usable_price_is_declined_and_the_next_is_sold(autojump_clock, answer, cause):
    async with world() as market:
        await seller_with_rule(market, [answer, 0.0])
        buyer = await market.buyer()
        outcome = await sell(buyer, 1)
        assert isinstance(outcome, Unsold) and cause in outcome.why and "secret" not in outcome.why
        assert (await sell(buyer, 2)).contract.terms.work_price == 1


@pytest.mark.parametrize("changes", [{"work_mflop": 380_000}, {"memory_mb": 4_000}, {"price_limit": 9 * CYX}])
async def test_a_price_holds_only_for_the_terms_that_the_rule_has_seen(autojump_clock, changes):
    async with world() as market:
        seller, _ = await seller_with_rule(market, [1.0, 3.0])
        buyer = (await market.buyer()).party.me
        assert (await seller.bidder.quote(bytes(32), announce(), buyer)).price == CYX
        await trio.sleep(61)
        seller.leaser.take(bytes(32), "train", POOL)
        assert (await seller.bidder.quote(bytes(32), announce(repetition=5), buyer)).price == CYX
        assert (await seller.bidder.quote(bytes(32), announce(**changes), buyer)).price == 3 * CYX


async def test_a_key_without_an_escrow_account_does_not_reach_the_rule(autojump_clock):
    async with world() as market:
        seller, calls = await seller_with_rule(market, [1.0])
        assert await seller.bidder.draft(bytes(32), announce(), b"x" * 32) is None
        assert await seller.bidder.quote(bytes(32), announce(), b"x" * 32) is None
        assert not calls


async def test_a_busy_node_asks_its_rule_only_when_it_is_free(autojump_clock):
    async with world() as market:
        seller, calls = await seller_with_rule(market, [2.0])
        seller.leaser.take(bytes(32), "train", POOL)
        market.nursery.start_soon(sell, await market.buyer(), 1)
        await trio.sleep(10)
        assert not calls and not seller.engaged
        seller.leaser.leave(bytes(32))
        await trio.sleep(10)
        assert [contract.terms.work_price for contract, _ in seller.engaged] == [2 * CYX]


async def test_the_rule_sees_the_job_the_node_and_earlier_sales(autojump_clock):
    async with world() as market:
        _, calls = await seller_with_rule(market, [3.0, 0.5, 3.0])
        await market.seller(rate=20_000)
        buyer = await market.buyer()
        await sell(buyer, 1)
        await sell(buyer, 2)
        await trio.sleep_until(198)
        await sell(buyer, 3)
    job, node, seen_market = calls[2]
    assert (job.kind, job.buyer, job.seconds) == ("train", base58(buyer.party.me), 100)
    assert (job.fixed_price, job.max_price) == (1, 10)
    assert (node.rate, node.cost, node.slots, node.busy_slots) == (0.01, 0.004, 1, 0)
    assert node.utilization == pytest.approx(0.5, abs=0.01)
    assert [(one.rate, one.bids, one.is_own) for one in seen_market.sales] == [(0.02, 2, False), (0.005, 2, True)]
    assert seen_market.jobs_per_minute == pytest.approx(3 / (200 / 60), abs=0.01)
    assert seen_market.providers == 5


async def test_an_award_does_not_wait_for_the_rules_call_about_another_job(autojump_clock):
    async with world() as market:
        seller = await market.seller()
        first_buyer = await market.buyer()
        second_buyer = await market.buyer()
        one_at_a_time = trio.Lock()

        async def rule(job, node, seen_market):
            async with one_at_a_time:
                await trio.sleep(0.5 if job.buyer == base58(first_buyer.party.me) else 1_000)
            return 1.0

        async def sell_later():
            await trio.sleep(0.2)
            await sell(second_buyer, 1)

        seller.quoter.rule_pricer = RulePricer(rule, seller.party.wire, 4_000, seller.leaser.count_slots)
        market.nursery.start_soon(sell_later)
        assert (await sell(first_buyer, 1)).contract.worker == seller.me
        assert one_at_a_time.locked() and trio.current_time() < 10

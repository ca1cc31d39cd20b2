"""Sales from announcement to contract in virtual time: who gets the job, and how quickly after a failure."""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import partial

import msgspec
import pytest
import trio

from contract_model.chain import CONFIG, ModelLedger
from cyxnode.protocol.contract.accounts import Contract, Purse
from cyxnode.protocol.contract.instructions import Claim, Instruction, Start
from cyxnode.protocol.envelope.envelope import Signed
from cyxnode.protocol.errors import ChainUnreachable
from cyxnode.protocol.evidence.ranking import audit, ranked
from cyxnode.protocol.messages.deal import OrderAnswer, OrderRequest
from cyxnode.protocol.messages.trade import BUSY_REASONS, Award, Bid, NoBid, Reason
from cyxnode.protocol.ports.compute import TrialResult
from cyxnode.protocol.units import JobId, NodeId
from cyxnode.scheduler.buyer.auction.effects import Sold, Unsold
from cyxnode.scheduler.contract.events import Declined, JobEvent, Reached
from cyxnode.scheduler.contract.market import MarketTopics
from cyxnode.scheduler.wire.protocols import ORDER as ORDER_PROTOCOL
from cyxnode.scheduler.worker.awards.market_jobs import MarketJobs
from support.market.sale_world import ORDER, POOL, UNITS, announce, sale, world

TimedEvents = list[tuple[float, JobEvent]]


def times(events: TimedEvents, stage: str) -> list[float]:
    return [at for at, one in events if isinstance(one, Reached) and one.stage == stage]


async def test_the_cheapest_bidder_runs_its_trial_and_starts_within_two_seconds(autojump_clock: object) -> None:
    async with world() as market:
        sellers = [await market.seller(rate=rate) for rate in (12_000, 10_000, 11_000, 13_000)]
        one, events = sale(await market.buyer(), announce())
        outcome = await one.run()
        assert isinstance(outcome, Sold) and outcome.contract.worker == sellers[1].me
        contract, order = sellers[1].engaged[0]
        assert (contract, order.encoded) == (outcome.contract, ORDER)
        assert not outcome.contract.closed
        assert [len(seller.engaged) for seller in sellers] == [0, 1, 0, 0]
        # 0.3 s for bids, 0.9 s for the first unit, 0.2 s until the start is confirmed, some messages
        assert trio.current_time() - times(events, "announced")[0] < 1.8


@pytest.mark.parametrize("count", [2, 6])
async def test_only_the_winner_loads_pytorch(autojump_clock, count) -> None:
    async with world() as market:  # It has three more jurors.
        sellers = [await market.seller(rate=10_000 + 100 * number) for number in range(count)]
        assert isinstance(await sale(await market.buyer(), announce())[0].run(), Sold)
        assert [seller for seller in sellers if seller.compute.is_prepared] == sellers[:1]


async def test_everybody_computes_the_same_winner_from_gossip_and_from_the_award(autojump_clock: object) -> None:
    async with world() as market:
        for rate in (12_000, 10_000, 10_000, 10_000, 13_000):
            await market.seller(rate=rate)
        bids_by_listener: list[list[Signed[Bid]]] = [[], [], []]
        async with trio.open_nursery() as nursery:
            for bids in bids_by_listener:
                nursery.start_soon(listen, MarketTopics(await market.party()), bids)
            sales = await market.buyer()
            await trio.sleep(0.1)
            outcome = await sale(sales, announce())[0].run()
            nursery.cancel_scope.cancel()
        assert isinstance(outcome, Sold)
        winners = {ranked(outcome.contract.job, announce(), bids)[0].sender for bids in bids_by_listener}
        award_audit = audit(outcome.award, CONFIG.genesis, bytes(32))
        assert winners == {outcome.contract.worker} == {award_audit.ranking[0].sender}
        assert (award_audit.place, award_audit.fault, award_audit.terms) == (0, "", outcome.contract.terms)


@pytest.mark.parametrize("has_bid", [False, True])
async def test_a_private_pool_ignores_the_announces_and_awards_of_others(autojump_clock, monkeypatch, has_bid) -> None:
    async with world() as market:
        seller = await market.seller()
        sales = await market.buyer()
        owner = NodeId(bytes(32))
        if has_bid:
            make_private = partial(seller.bidder.private_pools.update, {POOL: {owner}})
            monkeypatch.setattr(type(seller.bidder.bid_log), "answered", lambda *_: make_private())
        else:
            seller.bidder.private_pools[POOL] = {owner}
        assert isinstance(await sale(sales, announce())[0].run(), Unsold)
        assert not seller.compute.opened and bool(seller.bidder.announces) == has_bid
        assert seller.bidder.sells_to(owner, announce(kind="converse"))
        assert not seller.bidder.sells_to(owner, announce(kind="infer"))
        assert not seller.bidder.sells_to(sales.party.me, announce(kind="converse"))


async def listen(topics: MarketTopics, bids: list[Signed[Bid]]) -> None:
    def on_message(signed: Signed[msgspec.Struct]) -> None:
        if isinstance(signed.message, Bid):
            bids.append(Signed(signed.sender, signed.message, signed.raw))

    async with topics.subscribe(POOL, on_message):
        await trio.sleep_forever()


async def test_the_next_takes_over_two_seconds_after_a_silent_winner_was_awarded(autojump_clock: object) -> None:
    async with world() as market:
        await market.seller(rate=9_000, silent=True)
        honest = await market.seller()
        one, events = sale(await market.buyer(), announce())
        outcome = await one.run()
        assert isinstance(outcome, Sold) and outcome.contract.worker == honest.me
        first, second = times(events, "awarded")
        assert 2.0 <= second - first < 2.1


async def test_the_next_takes_over_at_once_after_a_busy_winner(autojump_clock: object) -> None:
    async with world() as market:
        busy = await market.seller(rate=9_000)
        honest = await market.seller()
        one, events = sale(await market.buyer(), announce())
        async with trio.open_nursery() as nursery:
            nursery.start_soon(one.run)
            await trio.sleep(0.2)  # it has bid, and now another job comes first
            busy.leaser.take(JobId(bytes(32)), "train", b"")
        assert [len(busy.engaged), len(honest.engaged)] == [0, 1]
        first, second = times(events, "awarded")
        assert second - first < 0.1
        assert [one.hint for _, one in events if isinstance(one, Declined)] == [
            "it declined: this node accepted another job first"
        ]


async def test_bids_lost_in_gossip_are_sent_again(autojump_clock: object) -> None:
    async with world() as market:
        seller = await market.seller()
        sales = await market.buyer()
        one, events = sale(sales, announce())
        async with trio.open_nursery() as nursery:
            nursery.start_soon(one.run)
            while not times(events, "announced"):  # noqa: ASYNC110 -- to the millisecond
                await trio.sleep(0.001)
            await trio.sleep(0.021)  # everybody has heard it, and answers
            market.network.partition([[sales.party.me]])
            await trio.sleep(0.5)
            market.network.heal()
            await sales.party.wire.transport.connect(seller.party.wire.transport.addresses()[0])
        (bids,) = times(events, "bids")
        assert 1 < bids - times(events, "announced")[0] < 4 and times(events, "awarded")


async def test_a_winner_that_fetches_the_order_and_stalls_is_skipped(autojump_clock: object) -> None:
    async with world() as market:
        slow = await market.seller(rate=9_000, silent=True)
        honest = await market.seller()
        one, events = sale(await market.buyer(), announce())

        def ask(signed: Signed[msgspec.Struct]) -> None:
            if isinstance(signed.message, Award) and signed.message.worker == slow.me:
                request = OrderRequest(job=one.job, award=signed.raw)
                market.nursery.start_soon(slow.party.wire.ask, one.party.me, ORDER_PROTOCOL, request, OrderAnswer)

        async with slow.market.subscribe(POOL, ask):
            outcome = await one.run()
        assert isinstance(outcome, Sold) and outcome.contract.worker == honest.me
        first, second = times(events, "awarded")
        assert 36 < second - first < 36.2  # 6 s to fetch a megabyte, 10 s to begin, 5 units of 4 s


async def test_a_busy_node_sells_again_when_its_work_is_done(autojump_clock: object) -> None:
    async def work(contract: Contract) -> None:
        await trio.sleep(100)
        seller.leaser.leave(contract.job)
        await trio.sleep_forever()

    async with world() as market:
        seller = await market.seller(engage=work)
        sales = await market.buyer()
        assert isinstance(await sale(sales, announce(1))[0].run(), Sold)
        busy = await sale(sales, announce(2))[0].run()
        assert isinstance(busy, Unsold) and "(1 node busy)" in busy.why
        await trio.sleep(60)
        assert isinstance(await sale(sales, announce(3))[0].run(), Sold)
        assert len(seller.engaged) == 2


async def work_briefly(_contract: Contract) -> None:
    await trio.sleep(20)


async def test_a_busy_node_bids_on_a_pending_job_once_it_is_free(autojump_clock: object) -> None:
    async with world() as market:
        seller = await market.seller(engage=work_briefly)
        sales = await market.buyer()
        await sale(sales, announce(1))[0].run()
        assert isinstance(await sale(sales, announce(2))[0].run(), Sold)
        assert trio.current_time() > 20 and len(seller.engaged) == 2


class LaggingLedger(ModelLedger):
    """A server that shows the chain as it was a second ago."""

    past: list[tuple[float, dict[NodeId, Purse | None], dict[JobId, Contract]]]

    def _then(self) -> tuple[float, dict[NodeId, Purse | None], dict[JobId, Contract]]:
        return next(one for one in reversed(self.past) if one[0] <= trio.current_time() - 1)

    async def slot(self) -> int:
        return await super().slot() - 2

    async def purse(self, owner: NodeId) -> Purse | None:
        await trio.lowlevel.checkpoint()
        return self._then()[1].get(owner)

    async def contract(self, job: JobId) -> Contract | None:
        await trio.lowlevel.checkpoint()
        return self._then()[2].get(job)


async def test_a_sale_succeeds_with_an_rpc_server_that_lags_by_a_second(autojump_clock: object) -> None:
    past: list[tuple[float, dict[NodeId, Purse | None], dict[JobId, Contract]]] = [(-9.0, {}, {})]

    def behind(ledger: ModelLedger) -> ModelLedger:
        lagging_ledger = LaggingLedger(ledger.chain, ledger.signer)
        lagging_ledger.past = past
        return lagging_ledger

    async with world(see=behind) as market:

        async def remember() -> None:
            program = market.chain.program
            while True:
                purses = {owner: program.purse(owner) for owner in list(program.purses)}
                past.append((trio.current_time(), purses, dict(program.contracts)))
                await trio.sleep(0.05)

        market.nursery.start_soon(remember)
        sellers = [await market.seller(), await market.seller(rate=11_000)]
        outcome = await sale(await market.buyer(), announce())[0].run()  # all purses were filled a moment ago
        assert isinstance(outcome, Sold) and outcome.contract.worker == sellers[0].me
        await trio.sleep(1)
        assert sellers[0].engaged[0][0] == outcome.contract
        assert sum(isinstance(one, Start) for _, one in market.chain.sent) == 1


async def test_a_missing_escrow_account_is_not_cached(
    autojump_clock: object,
) -> None:
    async with world() as market:
        seller = await market.seller()
        sales = await market.buyer(balance=0)
        assert await seller.bidder.quote(JobId(bytes(32)), announce(), sales.party.me) is None
        market.chain.fund(sales.party.me)
        assert isinstance(await seller.bidder.quote(JobId(bytes(32)), announce(), sales.party.me), Bid)


@dataclass
class UnconfirmingLedger(ModelLedger):
    """A ledger that never confirms a transaction. `lands` decides whether it is executed."""

    lands: bool = True

    async def submit(self, *instructions: Instruction) -> str:
        if self.lands:
            await super().submit(*instructions)
        raise ChainUnreachable("no answer")


@pytest.mark.parametrize("lands", [True, False])
async def test_an_unconfirmed_start_is_resolved_by_reading_the_chain(lands: bool, autojump_clock: object) -> None:
    def deaf(ledger: ModelLedger) -> ModelLedger:
        first = not ledgers
        ledgers.append(ledger)
        return UnconfirmingLedger(ledger.chain, ledger.signer, lands) if first else ledger

    ledgers: list[ModelLedger] = []
    async with world(see=deaf) as market:
        cheap = await market.seller(rate=9_000)
        other = await market.seller()
        outcome = await sale(await market.buyer(), announce())[0].run()
        assert isinstance(outcome, Sold) and outcome.contract.worker == (cheap if lands else other).me
        await trio.sleep(1)
        assert [len(cheap.engaged), len(other.engaged)] == ([1, 0] if lands else [0, 1])
        assert not cheap.leaser.busy


async def test_a_start_that_never_lands_frees_the_slot_when_its_award_expires(autojump_clock: object) -> None:
    async with world(see=lambda ledger: UnconfirmingLedger(ledger.chain, ledger.signer, lands=False)) as market:
        seller = await market.seller()
        outcome = await sale(await market.buyer(), announce())[0].run()
        assert isinstance(outcome, Unsold) and not seller.engaged
        await trio.sleep(1)
        assert not seller.leaser.busy


async def test_a_sale_that_still_reads_the_chain_has_no_blocker(autojump_clock: object) -> None:
    async with world() as market:
        waiting_sale, _ = sale(await market.buyer(), announce())
        assert not waiting_sale.is_unanswered and not waiting_sale.busy_nodes


async def test_a_sale_can_be_cancelled(autojump_clock: object) -> None:
    async with world() as market:
        await market.seller(silent=True)
        one, _ = sale(await market.buyer(), announce())
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cancel_after, one, 1.0)
            outcome = await one.run()
        assert isinstance(outcome, Unsold) and outcome.why.startswith("cancelled")
        assert 60 < trio.current_time() < 80  # until the award is void
        assert not one.sales.sales


async def cancel_after(running_sale, seconds: float) -> None:
    await trio.sleep(seconds)
    running_sale.is_cancelled = lambda: True
    running_sale.notice_cancellation()


@pytest.mark.parametrize(("starts_s", "is_sold"), [(50, True), (70, False)])
async def test_the_only_bidder_has_a_minute_to_start_on_a_busy_machine(autojump_clock, starts_s, is_sold):
    async with world() as market:
        seller = await market.seller()
        seller.leaser.compute.starts_s = starts_s
        seller.leaser.compute.attempt = TrialResult(9, 900_000, 1_000, "")
        outcome = await sale(await market.buyer(), announce(work_mflop=1_000))[0].run()
        assert isinstance(outcome, Unsold) != is_sold and bool(seller.engaged) == is_sold


async def test_job_numbers_are_never_reused(autojump_clock: object) -> None:
    async with world() as market:
        sales = await market.buyer()
        assert [await sales.next_number() for _ in range(3)] == [1, 2, 3]
        market.chain.program.purses[sales.party.me].newest = 70
        assert await sales.next_number() == 71


async def test_a_worker_declines_an_award_whose_sizes_inflate_its_deposit(autojump_clock: object) -> None:
    async with world() as market:
        seller = await market.seller()
        outcome = await sale(await market.buyer(), announce(judged_mb=400))[0].run()
        assert isinstance(outcome, Unsold) and "it declined: verifying it is worth a fee of" in outcome.why
        assert not seller.engaged and not market.chain.program.contracts


async def test_a_node_bids_only_while_enough_jurors_are_online(autojump_clock: object) -> None:
    async with world() as market:
        seller = await market.seller()
        sales = await market.buyer()
        seller.quoter.is_live = lambda node, disk_mb: node != bytes(32)
        outcome = await sale(sales, announce())[0].run()
        assert isinstance(outcome, Unsold) and "besides the worker, and 2 are online" in outcome.why
        seller.quoter.is_live = lambda node, disk_mb: True
        assert isinstance(await sale(sales, announce(2))[0].run(), Sold)


@pytest.mark.parametrize("crashes", [1, 2])
async def test_one_crash_does_not_get_a_buyer_ignored_however_many_awards_it_ends(crashes, autojump_clock) -> None:
    async with world() as market:
        seller = await market.seller()
        sales = await market.buyer()
        seller.compute.slots = tuple(replace(seller.compute.slots[0], name=name) for name in "abc")
        seller.data.delay_s = 3
        seller.data.drips = True  # its data breaks off
        for crash in range(crashes):
            with trio.move_on_after(2):
                async with trio.open_nursery() as nursery:
                    for number in range(3):
                        nursery.start_soon(sale(sales, announce(1 + 3 * crash + number))[0].run)
            assert len(seller.leaser.active_leases) == 3
            await trio.sleep(10)
        seller.data.drips = False
        assert isinstance(await sale(sales, announce(9))[0].run(), Sold if crashes == 1 else Unsold)


async def test_a_node_whose_stake_is_in_an_open_claim_is_only_busy(autojump_clock: object) -> None:
    """A buyer gives up on a node without stake, and this deposit is free again in seconds."""
    async with world() as market:
        seller = await market.seller(stake=101_500_000)
        sales = await market.buyer()
        outcome = await sale(sales, announce())[0].run()
        assert isinstance(outcome, Sold)
        await seller.party.ledger.submit(Claim(outcome.contract.job, 1, UNITS, b"d" * 32))
        await trio.sleep(2)
        response = await seller.bidder.quote(JobId(bytes(32)), announce(2), sales.party.me)
        assert isinstance(response, NoBid) and response.reason == Reason.STAKE_IN_USE
        assert response.reason in BUSY_REASONS and "stake is the limit" in response.hint


async def test_a_winner_that_loses_the_chain_during_the_download_declines(autojump_clock, monkeypatch) -> None:
    revalidate_bid = MarketJobs._revalidate_bid

    async def fail_for_the_cheapest(handler, award) -> None:
        if handler.party.me == cheapest.me:
            raise ChainUnreachable("no answer")
        await revalidate_bid(handler, award)

    monkeypatch.setattr(MarketJobs, "_revalidate_bid", fail_for_the_cheapest)
    async with world() as market:
        cheapest = await market.seller(rate=9_000)
        other = await market.seller(rate=10_000)
        auction, events = sale(await market.buyer(), announce())
        assert (await auction.run()).contract.worker == other.me
        assert [event.hint for _, event in events if isinstance(event, Declined)] == ["it declined: no answer"]

"""Dishonest buyers and bidders in an auction gain nothing, and at most delay the others briefly."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
import trio

from contract_model.chain import CONFIG, CYX, ModelLedger
from cyxnode.protocol.contract.accounts import Contract, Purse, Registration
from cyxnode.protocol.contract.instructions import Start
from cyxnode.protocol.contract.statements import award_message, job_id
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.envelope.envelope import Signed, open_as, seal
from cyxnode.protocol.envelope.gossip import pack, trade_topic
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import ChainRejected, RemoteError
from cyxnode.protocol.evidence.ranking import asked, audit, terms_of
from cyxnode.protocol.limits.trade import CONCURRENT_PURSE_READS, IGNORED_S, JOBS_HEARD_MAX, REASONS_REPETITION
from cyxnode.protocol.messages.trade import Announce, Award, Bid, Decline, NoBid, Reason
from cyxnode.protocol.order import TrainOrder, encode_order
from cyxnode.protocol.units import JobId, NodeId
from cyxnode.scheduler.buyer.auction.effects import Sold, Unsold
from cyxnode.scheduler.contract.events import Declined
from cyxnode.scheduler.contract.ignore_list import IgnoreList
from cyxnode.scheduler.wire.party import Party
from support.market.sale_world import ORDER, POOL, ModelData, World, announce, sale, world


def for_sale() -> Any:
    """Return a stub sale that serves its order but runs no auction."""
    return SimpleNamespace(order=ORDER, attached_blobs=(), admitted=set(), admit=lambda node: None)


async def publish_as(party: Party, key: KeyPair, message: msgspec.Struct) -> bytes:
    """Publish a message signed with any key, and return its bytes."""
    raw = seal(key, CONFIG.genesis, message)
    await party.wire.transport.publish(trade_topic(POOL), pack([raw]))
    return raw


async def collect_messages(market: World, seconds: float, *kinds: type) -> list[Signed[msgspec.Struct]]:
    """Return a list that collects the messages on the market topic for `seconds`."""
    messages: list[Signed[msgspec.Struct]] = []
    party = await market.party()

    async def listen(task_status: trio.TaskStatus[None]) -> None:
        async with party.wire.subscribe(trade_topic(POOL), (Announce, Award, Bid, NoBid), messages.append):
            task_status.started()
            await trio.sleep(seconds)

    await market.nursery.start(listen)
    return messages


def award(buyer: Party, raw: bytes, bids: Sequence[Signed[Bid]], winner: int = 0, **changes: object) -> Award:
    """Build the buyer's award for one of the bids. `changes` can make it invalid."""
    announcement = open_as(raw, CONFIG.genesis, Announce).message
    worker = bids[winner].sender
    terms = terms_of(announcement, bids[winner].message, 1_000)
    fields: dict[str, object] = {
        "job": job_id(buyer.me, announcement.number), "announce": raw, "worker": worker, "turn": winner,
        "last_slot": terms.last_slot, "bids": tuple(bid.raw for bid in bids),
        "signature": buyer.wire.key.sign(award_message(CONFIG.genesis, bytes(32), buyer.me, worker, terms)),
    }  # fmt: skip
    return Award(**(fields | changes))  # type: ignore[arg-type]


def bids_in(messages: list[Signed[msgspec.Struct]]) -> list[Signed[Bid]]:
    return [Signed(one.sender, one.message, one.raw) for one in messages if isinstance(one.message, Bid)]


# buyers -------------------------------------------------------------------------------------------------------------


async def test_an_announcement_of_an_unfunded_buyer_gets_no_response(autojump_clock: object) -> None:
    async with world() as market:
        seller = await market.seller()
        poor = await market.party()
        messages = await collect_messages(market, 5)
        for repetition in range(3):
            await publish_as(
                poor, poor.wire.key, announce(repetition=repetition, addresses=("x",), sent_at_ms=now_ms(poor))
            )
            await trio.sleep(1)
        assert [type(one.message) for one in messages] == [Announce] * 3
        assert not seller.leaser.busy and not seller.compute.opened


def now_ms(party: Party) -> int:
    return party.wire.clock.unix_ms()


@pytest.mark.parametrize("lie", ["work", "state", "units", "order", "machines disagree"])
async def test_a_buyer_whose_order_differs_from_its_announcement_is_ignored_for_ten_minutes(
    lie: str, autojump_clock: object
) -> None:
    async with world() as market:
        seller = await market.seller()
        sales = await market.buyer()
        other = await market.buyer()
        compute = seller.compute
        announcement = announce()
        order = None
        honest = compute.attempt
        if lie == "work":
            compute.attempt = replace(honest, work_mflop=200_000)
        elif lie == "state":
            compute.attempt = replace(honest, state_bytes=50_000_000)
        elif lie == "machines disagree":
            compute.attempt = replace(honest, objection="rounding decides its first step")
        elif lie == "units":
            announcement = announce(units=10)
        else:
            order = encode_order(msgspec.structs.replace(codec.decode(ORDER, TrainOrder, max_bytes=9_999), seed=2))
        one, events = sale(sales, announcement, *([order] if order else []))
        outcome = await one.run()
        assert isinstance(outcome, Unsold) and not seller.engaged and not market.chain.program.contracts
        assert [one.hint[:12] for _, one in events if isinstance(one, Declined)] == ["it declined:"]
        ignored_s = seller.quoter.ignored["train"].remaining_s(sales.party.me, seller.bidder.now_ms())
        assert IGNORED_S - 300 < ignored_s <= IGNORED_S
        compute.attempt = honest
        seller.awards.market_jobs.data = ModelData()
        refused = await sale(sales, announce(2))[0].run()
        assert isinstance(refused, Unsold) and "(1 node ignoring this buyer for a while)" in refused.why
        assert isinstance(await sale(other, announce())[0].run(), Sold)


@pytest.mark.parametrize("lie", ["no data", "less data", "drips"])
async def test_a_buyer_is_ignored_after_its_second_failed_data_transfer(lie: str, autojump_clock: object) -> None:
    async with world() as market:
        seller = await market.seller()
        sales = await market.buyer()
        seller.data.drips = lie == "drips"
        if lie == "less data":
            seller.data.blobs = dict.fromkeys(seller.data.blobs, bytes(1_200_000))
        for number, ignored in (1, set()), (2, {sales.party.me}):
            assert isinstance(await sale(sales, announce(number, data_mb=int(lie != "no data")))[0].run(), Unsold)
            assert seller.quoter.ignored["train"].nodes(seller.bidder.now_ms()) == ignored
        assert not seller.compute.opened


async def test_a_double_award_starts_one_contract_and_the_loser_records_a_failure(autojump_clock: object) -> None:
    async with world() as market:
        sellers = [await market.seller(), await market.seller()]
        sales = await market.buyer()
        buyer = sales.party
        messages = await collect_messages(market, 20)
        sales.sales[job_id(buyer.me, 1)] = for_sale()
        announcement = announce(addresses=buyer.wire.transport.addresses(), sent_at_ms=now_ms(buyer))
        raw = await publish_as(buyer, buyer.wire.key, announcement)
        await trio.sleep(1)
        for winner in range(2):
            await publish_as(buyer, buyer.wire.key, award(buyer, raw, bids_in(messages), winner))
        await trio.sleep(10)
        assert len(market.chain.program.contracts) == 1
        assert [one.message.reason for one in messages if isinstance(one.message, NoBid)] == [Reason.CHAIN]
        loser = next(seller for seller in sellers if not seller.engaged)
        assert not loser.leaser.busy and not loser.quoter.ignored["train"].nodes(0)
        loser.quoter.ignored["train"].record_failure(buyer.me, 0)  # the second time
        assert loser.quoter.ignored["train"].nodes(0) == {buyer.me}


async def test_a_winner_does_not_start_if_conditions_changed_since_its_bid(
    autojump_clock: object,
) -> None:
    async with world() as market:
        seller = await market.seller()
        sales = await market.buyer(balance=12 * CYX)
        buyer = sales.party
        offer = seller.bidder.offer
        for number, reason in enumerate((Reason.BID_EXPIRED, Reason.PURSE, None), start=1):
            messages = await collect_messages(market, 20)
            job = job_id(buyer.me, number)
            sales.sales[job] = for_sale()
            seller.bidder.offer = offer
            seller.quoter.ignored["train"] = IgnoreList()
            announcement = announce(number, addresses=buyer.wire.transport.addresses(), sent_at_ms=now_ms(buyer))
            raw = await publish_as(buyer, buyer.wire.key, announcement)
            await trio.sleep(2)
            bids = bids_in(messages)
            if reason is Reason.BID_EXPIRED:
                seller.bidder.offer = lambda *arguments: replace(offer(*arguments), rate_micro_per_s=10_001)
            elif reason is Reason.PURSE:
                market.chain.program.purses[buyer.me].balance = 0
            else:  # a pool whose claims it cannot judge
                market.chain.program.purses[buyer.me].balance = 12 * CYX
                others = [place for place in market.chain.program.rolls[POOL] if place.key != seller.me]
                market.chain.program.rolls[bytes(32)] = others
                raw = buyer.wire.seal(msgspec.structs.replace(announcement, pool=bytes(32)))
            await publish_as(buyer, buyer.wire.key, award(buyer, raw, bids))
            await trio.sleep(5)
            assert [one.message.reason for one in messages if isinstance(one.message, NoBid)] == (
                [reason] if reason else []
            )
            market.chain.program.purses[buyer.me].balance = 12 * CYX
        assert not market.chain.program.contracts and not seller.engaged and not seller.compute.opened


async def test_an_award_cannot_be_used_twice(autojump_clock: object) -> None:
    async with world() as market:
        seller = await market.seller(stake=500 * CYX)
        outcome = await sale(await market.buyer(), announce())[0].run()
        assert isinstance(outcome, Sold)
        used = audit(outcome.award, CONFIG.genesis, bytes(32))
        with pytest.raises(ChainRejected, match="number"):
            await seller.party.ledger.submit(Start(used.requester, used.terms, used.award.signature))


async def test_a_repeated_award_for_the_running_job_is_ignored(autojump_clock: object) -> None:
    async def work(_contract: Contract) -> None:
        await trio.sleep_forever()

    async with world() as market:
        seller = await market.seller(engage=work)
        outcome = await sale(await market.buyer(), announce())[0].run()
        assert isinstance(outcome, Sold)
        await trio.sleep(1)
        seller.awards._handled_awards.clear()  # as a thousand other awards do
        seller.awards._on_award(open_as(outcome.award, CONFIG.genesis, Award))
        await trio.sleep(60)
        assert seller.leaser.busy and seller.compute.opened == 1


# bidders ------------------------------------------------------------------------------------------------------------


async def add_silent_bidders(market: World, *, stake: int) -> None:
    """Add 200 keys that bid almost nothing for every job and never work."""
    party = await market.party()
    keys = [KeyPair(bytes([7, number]) + bytes(30)) for number in range(200)]
    for key in keys if stake else ():
        market.chain.fund(key.node_id, stake=stake)
    seen_jobs = set[JobId]()

    def on_message(signed: Signed[msgspec.Struct]) -> None:
        if isinstance(signed.message, Announce):
            job = job_id(signed.sender, signed.message.number)
            if job not in seen_jobs:
                seen_jobs.add(job)
                market.nursery.start_soon(bid, job)

    async def bid(job: JobId) -> None:
        for number, key in enumerate(keys):
            cheap_bid = Bid(job=job, price=1 + number, starts_in_ms=0, work_ms=1_000, done=0, failed=0)
            await publish_as(party, key, cheap_bid)

    async def listen(task_status: trio.TaskStatus[None]) -> None:
        async with party.wire.subscribe(trade_topic(POOL), (Announce, Award, Bid, NoBid), on_message):
            task_status.started()
            await trio.sleep_forever()

    await market.nursery.start(listen)


async def test_two_hundred_bidders_without_a_stake_delay_nobody(autojump_clock: object) -> None:
    async with world() as market:
        honest = await market.seller()
        sales = await market.buyer()
        await add_silent_bidders(market, stake=0)
        start_s = trio.current_time()
        outcome = await sale(sales, announce())[0].run()
        assert isinstance(outcome, Sold) and outcome.contract.worker == honest.me
        assert trio.current_time() - start_s < 3


async def test_a_very_cheap_bid_that_takes_a_month_does_not_win(autojump_clock: object) -> None:
    """This holds even if the buyer's value of time is zero and the bidder has a stake."""
    async with world() as market:
        honest = await market.seller()
        sales = await market.buyer()
        thief = await market.party()
        market.chain.fund(thief.me, stake=100 * CYX)
        one, _ = sale(sales, announce(worth_micro_per_s=0))

        async def bid() -> None:
            await trio.sleep(0.1)
            long = Bid(job=one.job, price=1, starts_in_ms=0, work_ms=30 * 86_400_000, done=0, failed=0)
            await publish_as(thief, thief.wire.key, long)

        market.nursery.start_soon(bid)
        outcome = await one.run()
        assert isinstance(outcome, Sold) and outcome.contract.worker == honest.me
        assert len(audit(outcome.award, CONFIG.genesis, bytes(32)).ranking) == 1


@pytest.mark.slow
async def test_two_hundred_silent_staked_bidders_delay_only_the_first_two_sales(
    autojump_clock: object,
) -> None:
    async with world() as market:
        honest = await market.seller()
        sales = await market.buyer()
        await add_silent_bidders(market, stake=10 * CYX)
        durations_s = []
        for number in (1, 2, 3):
            start_s = trio.current_time()
            outcome = await sale(sales, announce(number))[0].run()
            assert isinstance(outcome, Sold) and outcome.contract.worker == honest.me
            durations_s.append(trio.current_time() - start_s)
        assert max(durations_s) < 62 and durations_s[2] < 3


async def test_a_bid_with_a_forged_sender_is_rejected(autojump_clock: object) -> None:
    async with world() as market:
        victim = await market.seller(rate=20_000)
        honest = await market.seller()
        sales = await market.buyer()
        thief = await market.party()
        one, _ = sale(sales, announce())
        low = Bid(job=one.job, price=1, starts_in_ms=0, work_ms=1, done=0, failed=0)
        forged = seal(thief.wire.key, CONFIG.genesis, low).replace(thief.me, victim.me)

        async def forge() -> None:
            await trio.sleep(0.1)
            await thief.wire.transport.publish(trade_topic(POOL), pack([forged]))

        market.nursery.start_soon(forge)
        outcome = await one.run()
        assert isinstance(outcome, Sold) and outcome.contract.worker == honest.me
        assert [bid.message.price for bid in audit(outcome.award, CONFIG.genesis, bytes(32)).ranking] == [CYX, 2 * CYX]
        with pytest.raises(RemoteError, match="signature"):
            replaced = award(sales.party, one._signed_announce, [Signed(victim.me, low, forged)])
            audit(sales.party.wire.seal(replaced), CONFIG.genesis, bytes(32))


# floods -------------------------------------------------------------------------------------------------------------


class CountingLedger(ModelLedger):
    """Records the peak number of concurrent escrow reads."""

    reading = most = 0

    async def purse(self, owner: NodeId) -> Purse | None:
        self.reading += 1
        self.most = max(self.most, self.reading)
        await trio.sleep(0.1)
        self.reading -= 1
        return await super().purse(owner)


@pytest.mark.slow
async def test_an_announcement_flood_uses_bounded_resources_and_blocks_no_honest_buyer(
    autojump_clock: object,
) -> None:
    async with world(see=lambda ledger: CountingLedger(ledger.chain, ledger.signer)) as market:
        seller = await market.seller()
        sales = await market.buyer()

        async def flood(outsider: Party, part: int) -> None:
            for number in range(256):
                key = KeyPair(bytes([part, number]) + bytes(30))
                await publish_as(outsider, key, announce(addresses=("x",), sent_at_ms=now_ms(outsider)))
                await trio.sleep(0.01)

        for part in range(5):
            market.nursery.start_soon(flood, await market.party(), part)
        await trio.sleep(0.5)
        outcome = await sale(sales, announce())[0].run()
        assert isinstance(outcome, Sold) and outcome.contract.worker == seller.me
        await trio.sleep(3)
        ledger = seller.party.ledger
        assert isinstance(ledger, CountingLedger) and ledger.most <= CONCURRENT_PURSE_READS
        assert len(seller.bidder.announces) == JOBS_HEARD_MAX


async def test_a_buyer_cannot_make_a_large_pool_respond_simultaneously(autojump_clock: object) -> None:
    async with world() as market:
        sellers = [await market.seller() for _ in range(4)]
        buyer = (await market.buyer()).party
        market.chain.program.rolls[POOL] += [Registration(NodeId(bytes(32)), 0, 0, 0)] * 100_000
        messages = await collect_messages(market, 100)
        for seconds in range(10):
            announcement = announce(repetition=200 + seconds, addresses=("x",), sent_at_ms=now_ms(buyer))
            await publish_as(buyer, buyer.wire.key, announcement)
            await trio.sleep(1)
            if seconds == 3:
                assert not bids_in(messages)  # 1,024 of 100,000 are asked by now
        assert len(bids_in(messages)) == len(sellers)


async def test_an_award_with_a_copied_or_malformed_bid_is_ignored(autojump_clock: object) -> None:
    async with world() as market:
        seller = await market.seller()
        sales = await market.buyer()
        outsider = await market.buyer()
        messages = await collect_messages(market, 100)
        await sale(sales, announce())[0].run()
        engaged = len(seller.engaged)
        opened = seller.compute.opened
        announcement = announce(7, addresses=("x",), sent_at_ms=now_ms(outsider.party))
        raw = outsider.party.wire.seal(announcement)
        copied = award(outsider.party, raw, bids_in(messages))  # its bid was for another's job
        await publish_as(outsider.party, outsider.party.wire.key, copied)
        await publish_as(outsider.party, outsider.party.wire.key, msgspec.structs.replace(copied, bids=(b"?",)))
        await trio.sleep(5)
        assert (len(seller.engaged), seller.compute.opened) == (engaged, opened) == (1, 1)


@pytest.mark.slow
async def test_only_a_sample_of_nodes_sends_decline_reasons(autojump_clock: object) -> None:
    async with world() as market:
        for judge in range(1_000, 1_253):
            market.chain.fund(NodeId(judge.to_bytes(32, "little")), stake=100 * CYX, pools=(POOL,))
        sellers = [await market.seller() for _ in range(12)]
        messages = await collect_messages(market, 60)
        one, _ = sale(await market.buyer(), announce(price_limit=1))
        assert isinstance(await one.run(), Unsold)
        decliners = [signed.sender for signed in messages if isinstance(signed.message, NoBid)]
        early = [seller.me for seller in sellers if asked(one.job, seller.me, REASONS_REPETITION, 268)]
        assert sorted(decliners) == sorted(early) and 0 < len(early) < len(sellers) / 2


async def test_another_bid_does_not_open_a_second_session_for_a_job_that_has_started(autojump_clock):
    async with world() as market:
        seller = await market.seller()
        sales = await market.buyer()
        outcome = await sale(sales, announce())[0].run()
        await trio.sleep(1)
        first = audit(outcome.award, CONFIG.genesis, bytes(32))
        other = seller.party.wire.seal(msgspec.structs.replace(first.bid, starts_in_ms=1))
        raw = open_as(outcome.award, CONFIG.genesis, Award).message.announce
        sales.sales[first.job] = for_sale()
        await publish_as(
            sales.party, sales.party.wire.key, award(sales.party, raw, [open_as(other, CONFIG.genesis, Bid)])
        )
        await trio.sleep(10)
        assert seller.compute.opened == 1


async def test_a_worker_that_starts_with_the_earlier_of_two_awards_cannot_spoil_the_receipt(autojump_clock):
    async with world() as market:
        seller = await market.seller(silent=True)
        messages = await collect_messages(market, 100)

        async def awards(count):
            while len(found := [one for one in messages if isinstance(one.message, Award)]) < count:  # noqa: ASYNC110
                await trio.sleep(0.05)
            return audit(found[0].raw, CONFIG.genesis, bytes(32))

        async def decline_and_start():
            first = await awards(1)
            decline = seller.bidder.decline_award(first.job, Decline(Reason.BUSY, ""))
            await seller.party.wire.publish(trade_topic(POOL), decline)
            await awards(2)
            await seller.party.ledger.submit(Start(first.requester, first.terms, first.award.signature))

        market.nursery.start_soon(decline_and_start)
        outcome = await sale(await market.buyer(), announce())[0].run()
        assert audit(outcome.award, CONFIG.genesis, bytes(32)).terms == outcome.contract.terms

"""Who tries to rob, starve or block others in a sale, and what it gains: nothing, or a few seconds of theirs."""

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
from cyxnode.protocol.messages.trade import Announce, Award, Bid, NoBid, Reason
from cyxnode.protocol.order import TrainOrder, encode_order
from cyxnode.protocol.units import JobId, NodeId
from cyxnode.scheduler.buyer.auction.auction import Sold, Unsold
from cyxnode.scheduler.contract.events import Declined
from cyxnode.scheduler.contract.ignore_list import IgnoreList
from cyxnode.scheduler.wire.party import Party
from support.market.sale_world import ORDER, POOL, ModelData, World, announce, sale, world


def for_sale() -> Any:
    """An order that is handed out, without a sale that decides anything."""
    return SimpleNamespace(order=ORDER, admitted=set(), admit=lambda node: None)


async def shout(party: Party, key: KeyPair, message: msgspec.Struct) -> bytes:
    """Gossip in the name of any key that one has."""
    raw = seal(key, CONFIG.genesis, message)
    await party.wire.transport.publish(trade_topic(POOL), pack([raw]))
    return raw


async def hear(made: World, seconds: float, *kinds: type) -> list[Signed[msgspec.Struct]]:
    """What is said on the floor from now on."""
    heard: list[Signed[msgspec.Struct]] = []
    party = await made.party()

    async def listen(task_status: trio.TaskStatus[None]) -> None:
        async with party.wire.subscribe(trade_topic(POOL), (Announce, Award, Bid, NoBid), heard.append):
            task_status.started()
            await trio.sleep(seconds)

    await made.nursery.start(listen)
    return heard


def award(buyer: Party, raw: bytes, bids: Sequence[Signed[Bid]], winner: int = 0, **changes: object) -> Award:
    """What a buyer signs for one of these bids, well or badly."""
    said = open_as(raw, CONFIG.genesis, Announce).message
    worker, terms = bids[winner].sender, terms_of(said, bids[winner].message, 1_000)
    fields: dict[str, object] = {
        "job": job_id(buyer.me, said.number), "announce": raw, "worker": worker, "turn": winner,
        "last_slot": terms.last_slot, "bids": tuple(bid.raw for bid in bids),
        "signature": buyer.wire.key.sign(award_message(CONFIG.genesis, bytes(32), buyer.me, worker, terms)),
    }  # fmt: skip
    return Award(**(fields | changes))  # type: ignore[arg-type]


def bids_in(heard: list[Signed[msgspec.Struct]]) -> list[Signed[Bid]]:
    return [Signed(one.sender, one.message, one.raw) for one in heard if isinstance(one.message, Bid)]


# buyers -------------------------------------------------------------------------------------------------------------


async def test_an_announce_without_money_is_answered_by_nobody(autojump_clock: object) -> None:
    async with world() as made:
        seller, poor = await made.seller(), await made.party()
        heard = await hear(made, 5)
        for repetition in range(3):
            await shout(poor, poor.wire.key, announce(repetition=repetition, addresses=("x",), sent_at_ms=now_ms(poor)))
            await trio.sleep(1)
        assert [type(one.message) for one in heard] == [Announce] * 3
        assert not seller.bidder.busy and not seller.compute.opened


def now_ms(party: Party) -> int:
    return party.wire.clock.unix_ms()


@pytest.mark.parametrize("lie", ["work", "state", "units", "order", "machines disagree"])
async def test_an_order_that_is_not_what_was_announced_costs_its_buyer_ten_minutes(
    lie: str, autojump_clock: object
) -> None:
    async with world() as made:
        seller, buying, other = await made.seller(), await made.buyer(), await made.buyer()
        compute, said, order = seller.compute, announce(), None
        honest = compute.attempt
        if lie == "work":
            compute.attempt = replace(honest, work_mflop=200_000)
        elif lie == "state":
            compute.attempt = replace(honest, state_bytes=50_000_000)
        elif lie == "machines disagree":
            compute.attempt = replace(honest, objection="rounding decides its first step")
        elif lie == "units":
            said = announce(units=10)
        else:
            order = encode_order(msgspec.structs.replace(codec.decode(ORDER, TrainOrder, max_bytes=9_999), seed=2))
        one, news = sale(buying, said, *([order] if order else []))
        outcome = await one.run()
        assert isinstance(outcome, Unsold) and not seller.engaged and not made.chain.program.contracts
        assert [one.hint[:12] for _, one in news if isinstance(one, Declined)] == ["it declined:"]
        ignored_s = seller.bidder.ignored["train"].remaining_s(buying.party.me, seller.bidder.now_ms())
        assert IGNORED_S - 300 < ignored_s <= IGNORED_S
        compute.attempt, seller.awards.data = honest, ModelData()
        refused = await sale(buying, announce(2))[0].run()
        assert isinstance(refused, Unsold) and "(1 node ignoring this buyer for a while)" in refused.why
        assert isinstance(await sale(other, announce())[0].run(), Sold)


@pytest.mark.parametrize("lie", ["no data", "less data", "drips"])
async def test_data_that_does_not_come_as_announced_is_forgiven_once(lie: str, autojump_clock: object) -> None:
    async with world() as made:
        seller, buying = await made.seller(), await made.buyer()
        seller.data.drips = lie == "drips"
        if lie == "less data":
            seller.data.blobs = dict.fromkeys(seller.data.blobs, bytes(1_200_000))
        for number, ignored in (1, set()), (2, {buying.party.me}):
            assert isinstance(await sale(buying, announce(number, data_mb=int(lie != "no data")))[0].run(), Unsold)
            assert seller.bidder.ignored["train"].nodes(seller.bidder.now_ms()) == ignored
        assert not seller.compute.opened


async def test_a_buyer_that_awards_twice_gets_one_worker_and_the_other_remembers(autojump_clock: object) -> None:
    async with world() as made:
        sellers, buying = [await made.seller(), await made.seller()], await made.buyer()
        buyer, heard = buying.party, await hear(made, 20)
        buying.sales[job_id(buyer.me, 1)] = for_sale()
        said = announce(addresses=buyer.wire.transport.addresses(), sent_at_ms=now_ms(buyer))
        raw = await shout(buyer, buyer.wire.key, said)
        await trio.sleep(1)
        for winner in range(2):
            await shout(buyer, buyer.wire.key, award(buyer, raw, bids_in(heard), winner))
        await trio.sleep(10)
        assert len(made.chain.program.contracts) == 1
        assert [one.message.reason for one in heard if isinstance(one.message, NoBid)] == [Reason.CHAIN]
        loser = next(seller for seller in sellers if not seller.engaged)
        assert not loser.bidder.busy and not loser.bidder.ignored["train"].nodes(0)
        loser.bidder.ignored["train"].record_failure(buyer.me, 0)  # the second time
        assert loser.bidder.ignored["train"].nodes(0) == {buyer.me}


async def test_who_is_awarded_under_other_conditions_than_it_bid_for_declines_before_it_works(
    autojump_clock: object,
) -> None:
    async with world() as made:
        seller, buying = await made.seller(), await made.buyer(balance=12 * CYX)
        buyer, offer = buying.party, seller.bidder.offer
        for number, reason in enumerate((Reason.PRICE, Reason.PURSE, None), start=1):
            heard, job = await hear(made, 20), job_id(buyer.me, number)
            buying.sales[job] = for_sale()
            seller.bidder.offer, seller.bidder.ignored["train"] = offer, IgnoreList()
            said = announce(number, addresses=buyer.wire.transport.addresses(), sent_at_ms=now_ms(buyer))
            raw = await shout(buyer, buyer.wire.key, said)
            await trio.sleep(2)
            bids = bids_in(heard)
            if reason is Reason.PRICE:
                seller.bidder.offer = lambda *asked: replace(offer(*asked), rate_micro_per_s=10_001)
            elif reason is Reason.PURSE:
                made.chain.program.purses[buyer.me].balance = 0
            else:  # a pool whose claims it cannot judge
                made.chain.program.purses[buyer.me].balance = 12 * CYX
                others = [place for place in made.chain.program.rolls[POOL] if place.key != seller.me]
                made.chain.program.rolls[bytes(32)] = others
                raw = buyer.wire.seal(msgspec.structs.replace(said, pool=bytes(32)))
            await shout(buyer, buyer.wire.key, award(buyer, raw, bids))
            await trio.sleep(5)
            assert [one.message.reason for one in heard if isinstance(one.message, NoBid)] == (
                [reason] if reason else []
            )
            made.chain.program.purses[buyer.me].balance = 12 * CYX
        assert not made.chain.program.contracts and not seller.engaged and not seller.compute.opened


async def test_an_award_cannot_be_used_twice(autojump_clock: object) -> None:
    async with world() as made:
        seller = await made.seller(stake=500 * CYX)
        sold = await sale(await made.buyer(), announce())[0].run()
        assert isinstance(sold, Sold)
        used = audit(sold.award, CONFIG.genesis, bytes(32))
        with pytest.raises(ChainRejected, match="number"):
            await seller.party.ledger.submit(Start(used.requester, used.terms, used.award.signature))


async def test_another_award_for_the_job_at_hand_changes_nothing(autojump_clock: object) -> None:
    async def work(_contract: Contract) -> None:
        await trio.sleep_forever()

    async with world() as made:
        seller = await made.seller(engage=work)
        sold = await sale(await made.buyer(), announce())[0].run()
        assert isinstance(sold, Sold)
        await trio.sleep(1)
        seller.awards._handled_awards.clear()  # as a thousand other awards do
        seller.awards._on_award(open_as(sold.award, CONFIG.genesis, Award))
        await trio.sleep(60)
        assert seller.bidder.busy and seller.compute.opened == 1


# bidders ------------------------------------------------------------------------------------------------------------


async def army(made: World, *, stake: int) -> None:
    """200 keys that bid next to nothing for every job, and never work."""
    party, keys = await made.party(), [KeyPair(bytes([7, number]) + bytes(30)) for number in range(200)]
    for key in keys if stake else ():
        made.chain.fund(key.node_id, stake=stake)
    seen = set[JobId]()

    def hear(signed: Signed[msgspec.Struct]) -> None:
        if isinstance(signed.message, Announce):
            job = job_id(signed.sender, signed.message.number)
            if job not in seen:
                seen.add(job)
                made.nursery.start_soon(bid, job)

    async def bid(job: JobId) -> None:
        for number, key in enumerate(keys):
            said = Bid(job=job, price=1 + number, starts_in_ms=0, work_ms=1_000, done=0, failed=0)
            await shout(party, key, said)

    async def listen(task_status: trio.TaskStatus[None]) -> None:
        async with party.wire.subscribe(trade_topic(POOL), (Announce, Award, Bid, NoBid), hear):
            task_status.started()
            await trio.sleep_forever()

    await made.nursery.start(listen)


async def test_two_hundred_bidders_without_a_stake_delay_nobody(autojump_clock: object) -> None:
    async with world() as made:
        honest, buying = await made.seller(), await made.buyer()
        await army(made, stake=0)
        began = trio.current_time()
        sold = await sale(buying, announce())[0].run()
        assert isinstance(sold, Sold) and sold.contract.worker == honest.me
        assert trio.current_time() - began < 3


async def test_a_month_for_next_to_nothing_wins_no_job(autojump_clock: object) -> None:
    """The buyer says that a second is worth nothing to it, and the bidder has a stake and would hold the job."""
    async with world() as made:
        honest, buying, thief = await made.seller(), await made.buyer(), await made.party()
        made.chain.fund(thief.me, stake=100 * CYX)
        one, _ = sale(buying, announce(worth_micro_per_s=0))

        async def bid() -> None:
            await trio.sleep(0.1)
            long = Bid(job=one.job, price=1, starts_in_ms=0, work_ms=30 * 86_400_000, done=0, failed=0)
            await shout(thief, thief.wire.key, long)

        made.nursery.start_soon(bid)
        sold = await one.run()
        assert isinstance(sold, Sold) and sold.contract.worker == honest.me
        assert len(audit(sold.award, CONFIG.genesis, bytes(32)).ranking) == 1


@pytest.mark.slow
async def test_two_hundred_silent_bidders_with_stakes_cost_a_minute_twice_and_then_nothing(
    autojump_clock: object,
) -> None:
    async with world() as made:
        honest, buying = await made.seller(), await made.buyer()
        await army(made, stake=10 * CYX)
        took = []
        for number in (1, 2, 3):
            began = trio.current_time()
            sold = await sale(buying, announce(number))[0].run()
            assert isinstance(sold, Sold) and sold.contract.worker == honest.me
            took.append(trio.current_time() - began)
        assert max(took) < 62 and took[2] < 3


async def test_nobody_bids_in_the_name_of_another(autojump_clock: object) -> None:
    async with world() as made:
        victim, honest, buying = await made.seller(rate=20_000), await made.seller(), await made.buyer()
        thief = await made.party()
        one, _ = sale(buying, announce())
        low = Bid(job=one.job, price=1, starts_in_ms=0, work_ms=1, done=0, failed=0)
        forged = seal(thief.wire.key, CONFIG.genesis, low).replace(thief.me, victim.me)

        async def forge() -> None:
            await trio.sleep(0.1)
            await thief.wire.transport.publish(trade_topic(POOL), pack([forged]))

        made.nursery.start_soon(forge)
        sold = await one.run()
        assert isinstance(sold, Sold) and sold.contract.worker == honest.me
        assert [bid.message.price for bid in audit(sold.award, CONFIG.genesis, bytes(32)).ranking] == [CYX, 2 * CYX]
        with pytest.raises(RemoteError, match="signature"):
            replaced = award(buying.party, one._signed_announce, [Signed(victim.me, low, forged)])
            audit(buying.party.wire.seal(replaced), CONFIG.genesis, bytes(32))


# floods -------------------------------------------------------------------------------------------------------------


class Counting(ModelLedger):
    """How many purses are read at the same time."""

    reading = most = 0

    async def purse(self, owner: NodeId) -> Purse | None:
        self.reading += 1
        self.most = max(self.most, self.reading)
        await trio.sleep(0.1)
        self.reading -= 1
        return await super().purse(owner)


@pytest.mark.slow
async def test_a_flood_of_announces_holds_a_few_looks_and_names_and_honest_buyers_get_through(
    autojump_clock: object,
) -> None:
    async with world(see=lambda ledger: Counting(ledger.chain, ledger.signer)) as made:
        seller, buying = await made.seller(), await made.buyer()

        async def flood(stranger: Party, part: int) -> None:
            for number in range(256):
                key = KeyPair(bytes([part, number]) + bytes(30))
                await shout(stranger, key, announce(addresses=("x",), sent_at_ms=now_ms(stranger)))
                await trio.sleep(0.01)

        for part in range(5):
            made.nursery.start_soon(flood, await made.party(), part)
        await trio.sleep(0.5)
        sold = await sale(buying, announce())[0].run()
        assert isinstance(sold, Sold) and sold.contract.worker == seller.me
        await trio.sleep(3)
        ledger = seller.party.ledger
        assert isinstance(ledger, Counting) and ledger.most <= CONCURRENT_PURSE_READS
        assert len(seller.bidder.announces) == JOBS_HEARD_MAX


async def test_a_buyer_cannot_have_a_large_pool_answer_at_once(autojump_clock: object) -> None:
    async with world() as made:
        sellers, buyer = [await made.seller() for _ in range(4)], (await made.buyer()).party
        made.chain.program.rolls[POOL] += [Registration(NodeId(bytes(32)), 0, 0, 0)] * 100_000
        heard = await hear(made, 100)
        for seconds in range(10):
            said = announce(repetition=200 + seconds, addresses=("x",), sent_at_ms=now_ms(buyer))
            await shout(buyer, buyer.wire.key, said)
            await trio.sleep(1)
            if seconds == 3:
                assert not bids_in(heard)  # 1,024 of 100,000 are asked by now
        assert len(bids_in(heard)) == len(sellers)


async def test_awards_of_strangers_move_nobody(autojump_clock: object) -> None:
    async with world() as made:
        seller, buying, stranger = await made.seller(), await made.buyer(), await made.buyer()
        heard = await hear(made, 100)
        await sale(buying, announce())[0].run()
        engaged, opened = len(seller.engaged), seller.compute.opened
        said = announce(7, addresses=("x",), sent_at_ms=now_ms(stranger.party))
        raw = stranger.party.wire.seal(said)
        copied = award(stranger.party, raw, bids_in(heard))  # its bid was for another's job
        await shout(stranger.party, stranger.party.wire.key, copied)
        await shout(stranger.party, stranger.party.wire.key, msgspec.structs.replace(copied, bids=(b"?",)))
        await trio.sleep(5)
        assert (len(seller.engaged), seller.compute.opened) == (engaged, opened) == (1, 1)


async def test_a_job_that_nobody_wants_is_explained_by_few(autojump_clock: object) -> None:
    async with world() as made:
        for judge in range(1_000, 1_253):
            made.chain.fund(NodeId(judge.to_bytes(32, "little")), stake=100 * CYX, pools=(POOL,))
        sellers = [await made.seller() for _ in range(12)]
        heard = await hear(made, 60)
        one, _ = sale(await made.buyer(), announce(price_limit=1))
        assert isinstance(await one.run(), Unsold)
        said = [signed.sender for signed in heard if isinstance(signed.message, NoBid)]
        early = [seller.me for seller in sellers if asked(one.job, seller.me, REASONS_REPETITION, 268)]
        assert sorted(said) == sorted(early) and 0 < len(early) < len(sellers) / 2


async def test_another_bid_does_not_open_a_second_session_for_a_job_that_has_started(autojump_clock):
    async with world() as made:
        seller, buying = await made.seller(), await made.buyer()
        sold = await sale(buying, announce())[0].run()
        await trio.sleep(1)
        first = audit(sold.award, CONFIG.genesis, bytes(32))
        other = seller.party.wire.seal(msgspec.structs.replace(first.bid, starts_in_ms=1))
        raw = open_as(sold.award, CONFIG.genesis, Award).message.announce
        buying.sales[first.job] = for_sale()
        await shout(
            buying.party, buying.party.wire.key, award(buying.party, raw, [open_as(other, CONFIG.genesis, Bid)])
        )
        await trio.sleep(10)
        assert seller.compute.opened == 1


async def test_a_worker_that_starts_with_the_earlier_of_two_awards_cannot_spoil_the_receipt(autojump_clock):
    async with world() as made:
        seller, heard = await made.seller(silent=True), await hear(made, 100)

        async def awards(count):
            while len(found := [one for one in heard if isinstance(one.message, Award)]) < count:  # noqa: ASYNC110
                await trio.sleep(0.05)
            return audit(found[0].raw, CONFIG.genesis, bytes(32))

        async def decline_and_start():
            first = await awards(1)
            await seller.party.wire.publish(trade_topic(POOL), seller.bidder.decline_award(first.job, Reason.BUSY, ""))
            await awards(2)
            await seller.party.ledger.submit(Start(first.requester, first.terms, first.award.signature))

        made.nursery.start_soon(decline_and_start)
        sold = await sale(await made.buyer(), announce())[0].run()
        assert audit(sold.award, CONFIG.genesis, bytes(32)).terms == sold.contract.terms

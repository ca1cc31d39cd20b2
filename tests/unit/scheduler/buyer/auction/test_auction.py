"""The buyer's auction rules: when it announces, which bids it awards or skips, and how a sale ends."""

from __future__ import annotations

import math
from dataclasses import replace

import pytest
from msgspec import structs

from contract_model.chain import CYX
from cyxnode.protocol.contract.accounts import Contract, Purse
from cyxnode.protocol.envelope.envelope import Signed
from cyxnode.protocol.evidence.ranking import trial_ms
from cyxnode.protocol.limits.trade import BIDS_HEARD_MAX, CONCURRENT_PURSE_READS, OPEN_AWARDS_MAX, VOID_SLOTS
from cyxnode.protocol.messages.trade import Bid, NoBid, QueuePlace, Reason
from cyxnode.scheduler.buyer.auction.effects import PublishAnnounce, PublishAward, ReadPurse, Unsold, VoidAwards
from cyxnode.scheduler.buyer.auction.sellers import Sellers
from cyxnode.scheduler.buyer.network_kinds import Group, MemberMarket, OpenMarket
from cyxnode.scheduler.contract.events import Declined
from support.market.auction_driver import JOB, AuctionDriver, bid, contract, node, purse
from support.market.sale_world import announce


def test_the_award_is_immediate_once_all_nodes_have_answered() -> None:
    auction = AuctionDriver(invitees=(1, 2, 3))
    auction.bid(bid(1, 30), bid(2, 20))
    assert auction.awarded() == []
    auction.refuse(3)
    assert auction.awarded() == [2] and auction.now_ms == 0


def test_a_node_that_only_judges_is_not_waited_for() -> None:
    auction = AuctionDriver(invitees=(1, 2, 3))
    auction.state.bidding.awaited -= {node(3)}
    auction.bid(bid(1, 30))
    assert auction.awarded() == []
    auction.bid(bid(2, 20))
    assert auction.awarded() == [2] and auction.now_ms == 0


def test_a_job_is_announced_every_second_until_the_first_bid() -> None:
    auction = AuctionDriver()
    auction.until(3_500)
    assert auction.of(PublishAnnounce) == [PublishAnnounce(repetition) for repetition in range(4)]
    auction.bid(bid(1, 100))
    auction.until(5_000)
    assert len(auction.of(PublishAnnounce)) == 4 and auction.awarded() == [1]


def test_a_job_without_bids_is_unsold_after_a_minute_with_the_decline_reasons() -> None:
    auction = AuctionDriver()
    for number, reason in enumerate((Reason.BUSY, Reason.PRICE, Reason.BUSY)):
        for _ in range(3):  # as often as it is announced
            auction.refuse(number, reason, "here")
    auction.until(70_000)
    assert auction.of(Declined) == [Declined(node(i), name, "here") for i, name in enumerate(("BUSY", "PRICE", "BUSY"))]
    assert len(auction.of(PublishAnnounce)) == 60
    assert auction.state.outcome.why.startswith(
        "no node bid (2 nodes busy, 1 node too expensive): here (fix: submit again"
    )
    assert auction.state.next_wake_ms(auction.now_ms) == math.inf


def test_the_best_bid_in_the_window_wins_regardless_of_arrival_order() -> None:
    auction = AuctionDriver()
    auction.bid(bid(1, 120))
    auction.until(299)
    auction.bid(bid(2, 100), bid(3, 110))
    assert not auction.awarded()
    auction.until(300)
    assert auction.awarded() == [2]
    award = next(one for one in auction.effects if isinstance(one, PublishAward))
    assert (award.turn, [one.sender for one in award.bids]) == (0, [node(2), node(3), node(1)])


def test_only_a_named_node_wins_even_against_cheaper_bids() -> None:
    auction = AuctionDriver(sellers=Sellers(only=frozenset({node(2)})))
    auction.bid(bid(1, 100))
    auction.until(2_000)
    assert not auction.awarded() and len(auction.of(PublishAnnounce)) > 1
    auction.bid(bid(2, 120), bid(3, 110))
    auction.until(10_000)
    assert auction.awarded() == [2]
    award = next(one for one in auction.effects if isinstance(one, PublishAward))
    assert (award.turn, len(award.bids)) == (2, 3), "from outside, two were passed over"


def test_a_preferred_node_is_awarded_first_and_the_others_by_rank() -> None:
    auction = AuctionDriver(sellers=Sellers(first=(node(5), node(3))))
    auction.bid(bid(1, 100), bid(2, 105), bid(3, 120))
    auction.until(310)
    for number in 3, 1, 2:
        assert auction.awarded()[-1] == number
        auction.refuse(number)
    assert auction.of(PublishAward)[0].why.startswith("number 3, and chosen by the buyer, of 3 bids")


def test_the_unsold_reason_mentions_excluded_bidders() -> None:
    auction = AuctionDriver(sellers=Sellers(but=frozenset({node(1)})))
    auction.bid(bid(1, 100))
    auction.until(100_000)
    assert auction.state.outcome.why.startswith("no bid is valid (1 node excluded by the buyer)")


def test_excluded_bidders_do_not_crowd_out_a_permitted_one() -> None:
    auction = AuctionDriver(sellers=Sellers(only=frozenset({node(BIDS_HEARD_MAX + 1)})))
    auction.bid(*(bid(number, 100) for number in range(1, BIDS_HEARD_MAX + 2)))
    auction.until(310)
    assert auction.awarded() == [BIDS_HEARD_MAX + 1]


def test_the_next_bidder_is_awarded_immediately_when_the_winner_declines() -> None:
    auction = AuctionDriver()
    auction.bid(bid(1, 100), bid(2, 110))
    auction.until(310)
    auction.refuse(1, Reason.BUSY, "one runs")
    assert auction.awarded() == [1, 2] and auction.of(Declined) == [
        Declined(node(1), "PASSED OVER", "it declined: one runs", "BUSY")
    ]


def test_the_next_is_awarded_after_two_seconds_of_silence() -> None:
    auction = AuctionDriver()
    auction.bid(bid(1, 100), bid(2, 110))
    auction.until(2_299)
    assert auction.awarded() == [1]
    auction.until(2_300)
    assert auction.awarded() == [1, 2] and auction.state.winners.timed_out == (node(1),)


def test_a_winner_that_fetched_the_order_gets_time_for_its_trial() -> None:
    auction = AuctionDriver()
    auction.bid(bid(1, 100), bid(2, 110))
    auction.until(400)
    auction.tell(auction.state.winners.on_order_fetched, node(1), auction.now_ms)
    due_ms = 400 + trial_ms(announce(), bid(1, 100).message)
    auction.until(due_ms - 1)
    auction.tell(
        auction.state.winners.on_order_fetched, node(1), auction.now_ms
    )  # asking again and again gains nothing
    assert auction.awarded() == [1]
    auction.until(due_ms)
    assert auction.awarded() == [1, 2]


def test_a_silent_winner_that_asks_late_is_tried_beside_the_next_one() -> None:
    auction = AuctionDriver()
    auction.bid(bid(1, 100), bid(2, 110))
    auction.until(2_500)
    auction.tell(auction.state.winners.on_order_fetched, node(1), auction.now_ms)
    assert auction.state.winners.open_count == 2 and not auction.state.winners.timed_out


def test_the_first_started_contract_wins_even_if_its_worker_had_timed_out() -> None:
    auction = AuctionDriver()
    auction.bid(bid(1, 100), bid(2, 110))
    auction.until(2_500)
    auction.look(contract(auction, 1))
    assert isinstance(auction.state.outcome, Contract) and auction.state.outcome.worker == node(1)
    assert auction.state.outcome == contract(auction, 1)
    before = auction.state.outcome, list(auction.effects)
    auction.bid(bid(3, 1))
    auction.until(90_000)
    assert (auction.state.outcome, auction.effects) == before


@pytest.mark.parametrize(
    ("first_bid", "found"),
    [
        (bid(1, 100, done=5_000 * CYX), purse(1)),
        (bid(1, 100, done=5_000 * CYX), purse(1, done=5_000 * CYX, failed=500 * CYX)),
        (bid(1, 100), purse(1, stake=CYX // 3)),
        (bid(1, 100), None),
    ],
    ids=["record", "failures", "stake", "purse"],
)
def test_a_bid_that_the_chain_contradicts_is_skipped_and_rechecked_later(
    first_bid: Signed[Bid], found: Purse | None
) -> None:
    auction = AuctionDriver()
    auction.purses[1] = found
    auction.bid(first_bid, bid(2, 110))
    auction.until(300)
    assert auction.awarded() == [2]
    auction.purses[1] = purse(1, done=first_bid.message.done)  # the server was behind
    auction.until(1_500)
    auction.refuse(2)
    assert auction.awarded() == [2, 1]


def test_a_bid_that_understates_its_record_is_valid() -> None:
    auction = AuctionDriver()
    auction.purses[1] = purse(1, done=CYX)
    auction.bid(bid(1, 100))
    auction.until(300)
    assert auction.awarded() == [1]


def test_an_unanswered_escrow_read_delays_the_award_by_two_seconds() -> None:
    auction = AuctionDriver()
    auction.delays_purse_reads = True
    auction.bid(bid(1, 100))
    auction.delays_purse_reads = False
    auction.bid(bid(2, 110))
    auction.until(1_999)
    assert not auction.awarded()
    auction.until(2_000)
    assert auction.awarded() == [2]


def test_an_honest_bidder_is_reached_within_a_minute_behind_200_silent_ones() -> None:
    auction = AuctionDriver()
    auction.bid(*(bid(number, number) for number in range(1, 201)), bid(999, 500))
    auction.until(60_000)
    assert 999 in auction.awarded()
    assert auction.state.winners.open_count <= OPEN_AWARDS_MAX


def test_unfunded_bidders_are_evicted_and_escrow_reads_are_bounded() -> None:
    auction = AuctionDriver()
    auction.delays_purse_reads = True
    auction.bid(*(bid(number, 1) for number in range(1, BIDS_HEARD_MAX + 20)))
    assert len(auction.state.bidders.bids) == BIDS_HEARD_MAX and len(auction.of(ReadPurse)) == CONCURRENT_PURSE_READS
    auction.delays_purse_reads = False
    auction.purses = dict.fromkeys(range(1, BIDS_HEARD_MAX + 20))
    for one in auction.of(ReadPurse):
        auction.tell(auction.state.on_purse, one.node, None, auction.now_ms)  # type: ignore[union-attr]
    auction.bid(bid(9_999, 300))
    auction.until(1_000)
    assert auction.awarded() == [9_999] and len(auction.state.bidders.bids) == BIDS_HEARD_MAX


def test_the_bid_of_an_ignored_node_does_not_win() -> None:
    auction = AuctionDriver(1)
    auction.bid(bid(1, 100), bid(2, 300))
    auction.until(300)
    assert auction.awarded() == [2]


def test_a_cancelled_sale_ends_immediately_unless_an_award_is_still_valid() -> None:
    auction = AuctionDriver()
    auction.bid(bid(1, 100), bid(2, 110))
    auction.cancel()
    assert auction.state.outcome == Unsold("cancelled")
    auction = AuctionDriver()
    auction.bid(bid(1, 100), bid(2, 110))
    auction.until(300)
    auction.cancel()
    auction.until(30_000)
    assert auction.awarded() == [1] and auction.state.outcome is None
    auction.look(slot=auction.state.winners.last_slot + VOID_SLOTS)
    assert auction.state.outcome is None
    auction.look(slot=auction.state.winners.last_slot + VOID_SLOTS + 1)
    assert isinstance(auction.state.outcome, Unsold)


def test_nothing_is_unsold_while_an_award_could_still_lead_to_a_start() -> None:
    auction = AuctionDriver()
    auction.bid(bid(1, 100))
    auction.until(120_000)
    assert auction.state.outcome is None
    auction.look(contract(auction, 1), slot=2_000)
    assert isinstance(auction.state.outcome, Contract)


def test_a_start_that_the_chain_shows_late_does_not_end_the_sale() -> None:
    auction = AuctionDriver()
    auction.bid(bid(1, 100), bid(2, 110))
    auction.until(300)
    for _ in range(9):
        auction.look(newest=1)
    assert auction.state.outcome is None


def test_a_cancellation_that_has_landed_unconfirmed_ends_the_sale() -> None:
    auction = declined_by_all_winners()
    for _ in range(3):
        assert auction.state.outcome is None
        auction.look(newest=1)
    assert isinstance(auction.state.outcome, Unsold)


def test_proven_workers_are_awarded_first_and_a_demoted_worker_last() -> None:
    auction = AuctionDriver(sellers=Sellers(last=frozenset({node(1)}), proven_first=True))
    auction.purses[4] = purse(4, done=1)
    auction.bid(bid(1, 10), bid(2, 20), bid(3, 30, done=1), bid(4, 200, done=1))  # the record of the third is a lie
    auction.until(310)
    for number in 4, 2, 1:
        assert auction.awarded()[-1] == number
        auction.refuse(number)


def test_bids_above_the_limit_or_for_another_job_are_not_kept() -> None:
    auction = AuctionDriver()
    other = replace(bid(1, 100), message=Bid(job=bytes(32), price=1, starts_in_ms=0, work_ms=1, done=0, failed=0))
    auction.bid(bid(2, 1_001), other)
    assert not auction.state.bidders.bids


@pytest.mark.parametrize(
    ("reasons", "ends_ms"),
    [
        ({1: Reason.PRICE, 2: Reason.MEMORY, 3: Reason.PRICE, 4: Reason.FEE}, 5_000),
        ({1: Reason.PRICE, 2: Reason.PRICE}, 5_000),  # nodes that have died stay registered for a day
        ({1: Reason.PRICE}, 15_000),
        ({1: Reason.PRICE, 2: Reason.PRICE, 3: Reason.STAKE}, 15_000),
        ({1: Reason.PRICE, 2: Reason.PRICE, 3: Reason.PRICE, 9: Reason.BUSY}, 60_000),
        ({7: Reason.PRICE, 8: Reason.PRICE, 9: Reason.PRICE}, 60_000),  # keys without a stake
    ],
)
def test_a_job_that_nodes_decline_waits_only_for_reasons_that_can_change(reasons, ends_ms):
    auction = AuctionDriver(invitees=(1, 2, 3, 4))
    for number, reason in reasons.items():
        auction.refuse(number, reason, "this node charges at least 3 CYX" if reason is Reason.PRICE else "")
    auction.until(ends_ms - 1)
    assert auction.state.outcome is None
    auction.until(ends_ms)
    assert (
        auction.state.outcome.why.startswith("no node bid (")
        and " this node charges at least 3 CYX" in auction.state.outcome.why
    )
    assert not auction.of(VoidAwards)


def declined_by_all_winners():
    auction = AuctionDriver(invitees=(1, 2))
    auction.bid(bid(1, 10), bid(2, 20))
    for number in (1, 2):
        auction.refuse(number, Reason.ORDER, "label 10 does not exist")
    auction.until(5_000)
    assert auction.awarded() == [1, 2] and auction.of(VoidAwards) == [VoidAwards()] and auction.state.outcome is None
    return auction


def test_a_job_that_every_winner_declines_ends_when_its_awards_are_cancelled_on_the_chain():
    auction = declined_by_all_winners()
    auction.bid(bid(3, 5))
    auction.until(6_000)
    assert auction.awarded() == [1, 2], "its number is about to be used up"
    auction.tell(auction.state.voided)
    assert "label 10 does not exist (2 nodes rejecting the job)" in auction.state.outcome.why


def test_awards_whose_cancellation_is_not_confirmed_are_waited_for():
    auction = declined_by_all_winners()
    auction.look(slot=auction.state.winners.last_slot + VOID_SLOTS)
    assert auction.state.outcome is None
    auction.look(slot=auction.state.winners.last_slot + VOID_SLOTS + 1)
    assert isinstance(auction.state.outcome, Unsold)


def bid_for_queue(auction: AuctionDriver, number: int, price: int, starts_in_ms: int) -> None:
    place = QueuePlace(position=int(starts_in_ms > 0))
    message = structs.replace(bid(number, price).message, starts_in_ms=starts_in_ms, queue=place)
    auction.bid(Signed(node(number), message, b""))


@pytest.mark.parametrize("starts_in_ms", [0, 3_600_000])
def test_a_strangers_bid_for_a_place_in_its_queue_does_not_count(starts_in_ms: int) -> None:
    auction = AuctionDriver()
    bid_for_queue(auction, 1, 100, starts_in_ms)
    auction.bid(bid(2, 200))
    auction.until(1_000)
    assert auction.awarded() == [2]


@pytest.mark.parametrize(("decline_revision", "winners"), [(0, [1]), (1, [])])
def test_only_a_decline_that_was_sent_after_a_bid_withdraws_it(decline_revision: int, winners: list[int]) -> None:
    auction = AuctionDriver()
    auction.bid(Signed(node(1), structs.replace(bid(1, 100).message, revision=1), b""))
    auction.tell(auction.state.on_decline, node(1), NoBid(JOB, Reason.BUSY, "", revision=decline_revision))
    auction.until(1_000)
    assert auction.awarded() == winners


@pytest.mark.parametrize(("value_of_time", "winner"), [(0, 2), (1, 1)])
def test_a_late_bid_of_a_free_node_beats_a_cheaper_queue_unless_time_is_priced(value_of_time, winner) -> None:
    auction = AuctionDriver(invitees=(1, 2), network=MemberMarket(), terms=announce(worth_micro_per_s=value_of_time))
    bid_for_queue(auction, 1, 100, 3_600_000)
    auction.until(3_000)
    bid_for_queue(auction, 2, 200, 0)
    assert auction.awarded() == [winner]


@pytest.mark.parametrize(("network", "winner"), [(OpenMarket(), 1), (MemberMarket(), 1), (Group(), 2)])
def test_the_cheapest_free_node_wins_except_in_a_group_where_the_fastest_does(network, winner) -> None:
    auction = AuctionDriver(invitees=(1, 2), network=network)
    auction.bid(bid(1, 100), Signed(node(2), structs.replace(bid(2, 200).message, work_ms=50_000), b""))
    assert auction.awarded() == [winner]


def test_an_upload_to_a_queue_lasts_until_it_stalls() -> None:
    auction = AuctionDriver(invitees=(1,), network=MemberMarket(), terms=announce(data_mb=100))
    bid_for_queue(auction, 1, 100, 86_400_000)
    auction.tell(auction.state.winners.on_order_fetched, node(1), 0)
    for minute in range(1, 301):
        auction.until(60_000 * minute)
        auction.tell(auction.state.winners.record_upload, node(1), auction.now_ms)
    assert auction.state.winners.open_count == 1
    assert auction.state.winners.last_slot > 1_000 + auction.now_ms // 400
    auction.until(auction.now_ms + 100_000)
    assert auction.state.winners.timed_out == (node(1),)


def test_an_auction_that_64_later_jobs_have_overtaken_ends_without_a_transaction() -> None:
    auction = AuctionDriver(invitees=(1,), network=MemberMarket())
    bid_for_queue(auction, 1, 100, 0)
    auction.look(newest=64)
    assert auction.state.outcome is None
    for _ in range(3):
        auction.look(newest=65)
    assert auction.state.outcome.is_overtaken

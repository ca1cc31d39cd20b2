"""The buyer's rules for bids that everybody hears: late bids, fallen leaders and the auction's states."""

import pytest
from msgspec import structs

from cyxnode.protocol.envelope.envelope import Signed
from cyxnode.protocol.evidence.ranking import cost, ranked
from cyxnode.protocol.limits.trade import REOPENINGS_MAX
from cyxnode.protocol.messages.trade import Reason
from cyxnode.scheduler.buyer.auction.auction import AuctionState
from cyxnode.scheduler.buyer.auction.bidding import OpenBidding
from cyxnode.scheduler.buyer.auction.effects import PublishAward, ReopenBidding, VoidAwards
from cyxnode.scheduler.buyer.auction.reopening import Reopenings
from cyxnode.scheduler.buyer.auction.sellers import Sellers
from support.market.auction_driver import JOB, AuctionDriver, bid, contract, node
from support.market.sale_world import announce

WINDOW_MS = 1_000


def large_pool_auction(*ignored, **options):
    bidding = OpenBidding(counterbids_ms=WINDOW_MS, reopenings=Reopenings(frozenset(map(node, range(1, 100)))))
    return AuctionDriver(*ignored, bidding=bidding, **options)


def one_unit_below(rival, number):
    return Signed(node(number), structs.replace(rival.message, price=rival.message.price - 1), b"")


def test_an_auction_goes_through_the_states_of_its_diagram():
    auction = large_pool_auction()
    states = [auction.state.state]
    for step in (
        lambda: auction.bid(bid(1, 100), bid(2, 200)),
        lambda: auction.until(1_000),
        lambda: (auction.refuse(1), auction.until(1_200)),
        lambda: auction.until(2_000),
        lambda: auction.refuse(2),
        auction.cancel,
        lambda: auction.look(contract(auction, 1)),
    ):
        step()
        states.append(auction.state.state)
    expected = "ANNOUNCING GATHERING AWARDING GATHERING AWARDING ANNOUNCING VOIDING SOLD"
    assert [state.name for state in states] == expected.split()


def test_a_repeated_cancellation_voids_the_awards_once_and_a_later_bid_does_not_undo_it():
    auction = AuctionDriver()
    auction.bid(bid(1, 100))
    auction.until(300)
    auction.cancel()
    auction.cancel()
    auction.bid(bid(2, 50))
    auction.until(5_000)
    assert (auction.state.state, auction.of(VoidAwards)) == (AuctionState.VOIDING, [VoidAwards()])
    auction.tell(auction.state.voided)
    assert (auction.state.state, auction.awarded()) == (AuctionState.UNSOLD, [1])


@pytest.mark.parametrize("leader_ms", [0, 500], ids=["invited", "counterbid"])
def test_a_late_bid_that_saves_one_unit_neither_wins_nor_delays_the_award(leader_ms):
    auction = large_pool_auction()
    auction.bid(bid(1, 900))
    auction.until(leader_ms)
    auction.bid(bid(2, 500))
    auction.until(900)
    auction.bid(one_unit_below(bid(2, 500), 3))
    auction.until(1_100)
    [award] = auction.of(PublishAward)
    assert (award.worker, award.turn) == (node(2), 1)
    assert ranked(JOB, announce(), award.bids)[award.turn].sender == node(2), "an audit finds no fault"


@pytest.mark.parametrize(("at_ms", "rival"), [(300, one_unit_below(bid(1, 500), 2)), (900, bid(2, 490))])
def test_a_timely_bid_wins_by_one_unit_and_a_late_one_by_a_real_saving(at_ms, rival):
    auction = large_pool_auction()
    auction.bid(bid(1, 500))
    auction.until(at_ms)
    auction.bid(rival)
    auction.until(2_000)
    assert auction.awarded() == [2]


@pytest.mark.parametrize("fall", ["rejected", "ignored", "excluded", "withdrawn", "declined", "silent", "second bid"])
def test_the_bidding_reopens_before_the_buyer_pays_more_than_a_fallen_bid(fall):
    excluded = frozenset({node(1)} if fall == "excluded" else ())
    auction = large_pool_auction(*[1] * (fall == "ignored"), sellers=Sellers(but=excluded))
    if fall == "rejected":
        auction.purses[1] = None
    if fall == "second bid":  # The other nodes have heard the two in the opposite order.
        auction.bid(bid(1, 900))
    auction.bid(bid(1, 1), bid(2, 300))
    if fall in ("withdrawn", "declined"):
        auction.until(WINDOW_MS if fall == "declined" else 500)
        auction.refuse(1)
    while not auction.of(ReopenBidding) and auction.now_ms < 5_000:
        auction.until(auction.now_ms + 50)
    assert auction.of(ReopenBidding) == [ReopenBidding(cost(announce(), bid(2, 300).message))]
    auction.bid(bid(3, 200))
    auction.until(auction.now_ms + 1_000)
    assert [number for number in auction.awarded() if number != 1] == [3]
    assert len(auction.of(ReopenBidding)) == 1


def test_a_rejected_bid_of_an_unregistered_key_costs_no_time():
    auction = large_pool_auction()
    auction.purses[500] = None
    auction.bid(bid(500, 1), bid(2, 300))
    auction.until(WINDOW_MS)
    assert auction.awarded() == [2]


def test_a_winner_that_another_buyer_has_taken_causes_no_reopening_although_its_decline_comes_first():
    auction = large_pool_auction()
    auction.bid(bid(1, 100), bid(2, 300))
    auction.until(WINDOW_MS)
    auction.refuse(1, Reason.BUSY)
    auction.until(WINDOW_MS + 100)
    auction.tell(auction.state.on_other_award, node(1), auction.now_ms)
    assert auction.awarded() == [1, 2] and not auction.of(ReopenBidding)


def test_awards_of_other_jobs_delay_a_bid_once_and_never_remove_it():
    auction = large_pool_auction()
    auction.bid(bid(1, 100), bid(2, 300))
    for at_ms in range(900, 1_500, 100):
        auction.until(at_ms)
        auction.tell(auction.state.on_other_award, node(1), auction.now_ms)
        assert not auction.awarded()
    auction.until(1_500)
    assert auction.awarded() == [1]


def test_a_ladder_of_declining_keys_reopens_the_bidding_only_a_few_times():
    auction = large_pool_auction()
    auction.bid(*(bid(number, 20 * number) for number in range(1, 11)))
    for number in range(1, 10):
        auction.until(1_000 * number)
        auction.refuse(number)
    assert auction.awarded() == list(range(1, 11))
    assert len(auction.of(ReopenBidding)) == REOPENINGS_MAX


@pytest.mark.parametrize(("first_bid_ms", "awarded_ms"), [(1_500, 1_500 + WINDOW_MS), (2_500, 2_800)])
def test_the_buyer_waits_for_counterbids_only_while_some_nodes_are_not_invited(first_bid_ms, awarded_ms):
    auction = large_pool_auction()  # Its 99 nodes are all invited by the third announce.
    auction.until(first_bid_ms)
    auction.bid(bid(1, 100))
    auction.until(awarded_ms - 1)
    assert not auction.awarded()
    auction.until(awarded_ms)
    assert auction.awarded() == [1]

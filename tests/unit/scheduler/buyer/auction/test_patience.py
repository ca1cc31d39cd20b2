"""An auction that does not wait ends as soon as all nodes that could take it are busy for long."""

import pytest

from cyxnode.protocol.messages.trade import NoBid, Reason
from cyxnode.scheduler.buyer.auction.patience import JobPatience
from support.market.auction_driver import AuctionDriver, node

TRAINING = Reason.BUSY, 1_800


@pytest.mark.parametrize(
    ("candidates", "declines", "has_ended"),
    [
        ((1, 2), {1: TRAINING, 2: (Reason.DRAINING, 0)}, True),
        ((1, 2), {1: TRAINING, 2: (Reason.MODEL, 0)}, True),
        ((1, 2), {1: TRAINING}, False),
        ((1, 2), {1: TRAINING, 2: (Reason.BUSY, 0)}, False),
        ((1, 2), {1: TRAINING, 2: (Reason.BUSY, 40)}, False),
        ((1, 2), {1: TRAINING, 2: (Reason.STAKE, 0)}, False),
        ((1,), {3: TRAINING}, False),
        ((), {1: TRAINING, 2: TRAINING}, False),
    ],
)
def test_it_ends_only_if_no_candidate_can_bid_in_time(candidates, declines, has_ended):
    auction = AuctionDriver(patience=JobPatience(candidates=frozenset(map(node, candidates))))
    for number, (reason, wait_s) in declines.items():
        auction.state.on_decline(node(number), NoBid(auction.state.bidders.job, reason, "", wait_s=wait_s))
    auction.until(2_000)
    assert (auction.state.outcome is not None) == has_ended
    if has_ended:
        assert auction.state.outcome.busy_declines[0].wait_s == 1_800


def test_a_job_without_a_known_end_is_not_waited_for():
    auction = AuctionDriver(patience=JobPatience(candidates=frozenset({node(1)})))
    auction.state.on_decline(node(1), NoBid(auction.state.bidders.job, Reason.BUSY, "", is_open_ended=True))
    auction.until(2_000)
    assert auction.state.outcome.busy_declines

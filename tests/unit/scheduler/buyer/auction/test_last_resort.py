"""When a conversation's auction turns to a bidder that the buyer ignores, which is node 1 in each test."""

from __future__ import annotations

import pytest

from cyxnode.protocol.messages.trade import Reason
from cyxnode.scheduler.buyer.auction.patience import ChatPatience
from support.market.auction_driver import AuctionDriver, bid, node


def conversation(*model_nodes: int, is_standby: bool = False) -> AuctionDriver:
    patience = ChatPatience(model_nodes=frozenset(map(node, model_nodes)), is_standby=is_standby)
    auction = AuctionDriver(1, patience=patience)
    auction.bid(bid(1, 10))
    return auction


def test_it_does_so_at_once_if_the_model_has_no_other_node() -> None:
    auction = conversation(1)
    auction.until(400)
    assert auction.awarded() == [1]


@pytest.mark.parametrize("other_node", ["is silent", "has no escrow account", "lacks the model"])
def test_it_does_so_after_five_announces_if_the_other_node(other_node: str) -> None:
    auction = conversation(1, 2)
    if other_node == "has no escrow account":
        auction.purses[2] = None
        auction.bid(bid(2, 20))
    if other_node == "lacks the model":
        auction.refuse(2, Reason.MODEL)
    auction.until(3_000)
    assert 1 not in auction.awarded()
    auction.until(6_000)
    assert 1 in auction.awarded()


def test_it_waits_for_a_busy_node() -> None:
    auction = conversation(1, 2)
    auction.refuse(2, Reason.BUSY)
    auction.until(30_000)
    assert 1 not in auction.awarded()


def test_the_time_of_a_stalling_winner_does_not_count_as_silence() -> None:
    """Otherwise a cheater could stall with a second key until its ignored key wins."""
    auction = conversation(1, 2, 3)
    auction.bid(bid(3, 20))
    auction.until(400)
    auction.tell(auction.state.winners.on_order_fetched, node(3), 400)
    timeout_ms = auction.state.winners.entries[0].due_ms
    auction.until(timeout_ms + 3_000)
    assert 1 not in auction.awarded()
    auction.until(timeout_ms + 6_000)
    assert 1 in auction.awarded()


def test_the_auction_of_another_job_never_does() -> None:
    auction = AuctionDriver(1)
    auction.bid(bid(1, 10))
    auction.until(30_000)
    assert 1 not in auction.awarded()


@pytest.mark.parametrize("model_nodes", [(1,), (1, 2)])
def test_the_auction_of_a_standby_never_does(model_nodes: tuple[int, ...]) -> None:
    auction = conversation(*model_nodes, is_standby=True)
    auction.until(30_000)
    assert not auction.awarded()

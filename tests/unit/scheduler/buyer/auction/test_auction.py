"""The buyer's rules, one by one: when it announces, whom it awards, whom it passes over, and how a sale ends."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import replace

import pytest
from msgspec import structs

from contract_model.chain import CONFIG, CYX
from cyxnode.protocol.contract.accounts import Contract, Purse
from cyxnode.protocol.contract.statements import job_id
from cyxnode.protocol.envelope.envelope import Signed
from cyxnode.protocol.evidence.ranking import trial_ms
from cyxnode.protocol.limits.trade import BIDS_HEARD_MAX, CONCURRENT_PURSE_READS, OPEN_AWARDS_MAX, VOID_SLOTS
from cyxnode.protocol.messages.queue import QueueBid
from cyxnode.protocol.messages.trade import Bid, NoBid, Reason
from cyxnode.protocol.units import JobId, MicroCyx, NodeId
from cyxnode.scheduler.buyer.auction.auction import (
    Auction,
    Effect,
    PublishAnnounce,
    PublishAward,
    ReadPurse,
    Unsold,
    VoidAwards,
)
from cyxnode.scheduler.buyer.auction.bids import BidBook
from cyxnode.scheduler.buyer.auction.sellers import ANYBODY, Sellers
from cyxnode.scheduler.contract.events import Declined
from support.market.sale_world import announce

ME = NodeId(b"B" * 32)
JOB = job_id(ME, 1)


def node(number: int) -> NodeId:
    return NodeId(number.to_bytes(32, "big"))


def bid(number: int, price: int, done: int = 0) -> Signed[Bid]:
    said = Bid(job=JOB, price=price * CYX // 100, starts_in_ms=0, work_ms=100_000, done=done, failed=0)
    return Signed(node(number), said, b"")


def purse(number: int, *, done: int = 0, failed: int = 0, stake: int = 100 * CYX) -> Purse:
    free = MicroCyx(stake)
    return Purse(
        node(number),
        MicroCyx(0),
        free,
        MicroCyx(0),
        free,
        MicroCyx(done),
        MicroCyx(failed),
        newest_number=0,
        lamports=1,
    )


class Play:
    """A sale, told what a test says, with purses that are read at once unless they are held back."""

    def __init__(self, *ignored: int, asked: tuple[int, ...] = (), sellers: Sellers = ANYBODY) -> None:
        self.effects: list[Effect] = []
        self.purses: dict[int, Purse | None] = {}
        self.now_ms, self.held = 0, False
        nodes = (frozenset(map(node, some)) for some in (ignored, asked))
        self.state = Auction(BidBook(JOB, announce(), CONFIG, sellers), 1_000, 0, *nodes)
        self.tell()

    def tell(self, change: Callable[..., None] = lambda: None, *about: object) -> None:
        """Something has happened. Purses that are asked for are read at once."""
        change(*about)
        while effects := self.state.advance(self.now_ms):
            self.effects += effects
            for node in [one.node for one in effects if isinstance(one, ReadPurse) and not self.held]:
                number = int.from_bytes(node, "big")
                self.state.on_purse(node, self.purses.get(number, purse(number)), self.now_ms)

    def bid(self, *bids: Signed[Bid]) -> None:
        for one in bids:
            self.tell(self.state.on_bid, one, self.now_ms)

    def refuse(self, number: int, reason: Reason = Reason.BUSY, hint: str = "") -> None:
        self.tell(self.state.on_decline, node(number), NoBid(job=JOB, reason=reason, hint=hint))

    def cancel(self) -> None:
        self.state.cancelled = True
        self.tell()

    def until(self, now_ms: int) -> None:
        """Wake whenever the machine asks for it."""
        while (wake_ms := self.state.next_wake_ms(self.now_ms)) <= now_ms:
            assert wake_ms > self.now_ms
            self.now_ms = int(wake_ms)
            self.tell()
        self.now_ms = now_ms

    def look(self, contract: Contract | None = None, *, slot: int = 0, newest: int = 0) -> None:
        self.tell(self.state.on_chain_state, slot, contract, newest)

    def of(self, kind: type) -> list[Effect]:
        return [effect for effect in self.effects if isinstance(effect, kind)]

    def awarded(self) -> list[int]:
        return [int.from_bytes(one.worker, "big") for one in self.effects if isinstance(one, PublishAward)]


def test_nobody_is_waited_for_when_all_have_answered() -> None:
    play = Play(asked=(1, 2, 3))
    play.bid(bid(1, 30), bid(2, 20))
    assert play.awarded() == []
    play.refuse(3)
    assert play.awarded() == [2] and play.now_ms == 0


def test_a_node_that_only_judges_is_not_waited_for() -> None:
    play = Play(asked=(1, 2, 3))
    play.state.judge_only_nodes = frozenset({node(3)})
    play.bid(bid(1, 30))
    assert play.awarded() == []
    play.bid(bid(2, 20))
    assert play.awarded() == [2] and play.now_ms == 0


def contract(play: Play, number: int) -> Contract:
    terms = next(one.terms for one in play.effects if isinstance(one, PublishAward) and one.worker == node(number))
    return Contract(job=JobId(JOB), requester=ME, worker=node(number), terms=terms, started_slot=0)


def test_it_is_announced_every_second_until_somebody_bids() -> None:
    play = Play()
    play.until(3_500)
    assert play.of(PublishAnnounce) == [PublishAnnounce(repetition) for repetition in range(4)]
    play.bid(bid(1, 100))
    play.until(5_000)
    assert len(play.of(PublishAnnounce)) == 4 and play.awarded() == [1]


def test_after_a_minute_without_a_bid_it_is_unsold_for_the_reasons_that_were_heard() -> None:
    play = Play()
    for number, reason in enumerate((Reason.BUSY, Reason.PRICE, Reason.BUSY)):
        for _ in range(3):  # as often as it is announced
            play.refuse(number, reason, "here")
    play.until(70_000)
    assert play.of(Declined) == [Declined(node(i), name, "here") for i, name in enumerate(("BUSY", "PRICE", "BUSY"))]
    assert len(play.of(PublishAnnounce)) == 60
    assert play.state.outcome.why.startswith(
        "no node bid (2 nodes busy, 1 node too expensive): here (fix: submit again"
    )
    assert play.state.next_wake_ms(play.now_ms) == math.inf


def test_the_best_bid_of_the_window_wins_whoever_came_first() -> None:
    play = Play()
    play.bid(bid(1, 120))
    play.until(299)
    play.bid(bid(2, 100), bid(3, 110))
    assert not play.awarded()
    play.until(300)
    assert play.awarded() == [2]
    award = next(one for one in play.effects if isinstance(one, PublishAward))
    assert (award.turn, [one.sender for one in award.bids]) == (0, [node(2), node(3), node(1)])


def test_who_is_named_wins_whatever_others_bid_and_nobody_in_its_place() -> None:
    play = Play(sellers=Sellers(only=frozenset({node(2)})))
    play.bid(bid(1, 100))
    play.until(2_000)
    assert not play.awarded() and len(play.of(PublishAnnounce)) > 1
    play.bid(bid(2, 120), bid(3, 110))
    play.until(10_000)
    assert play.awarded() == [2]
    award = next(one for one in play.effects if isinstance(one, PublishAward))
    assert (award.turn, len(award.bids)) == (2, 3), "from outside, two were passed over"


def test_whoever_is_wanted_first_wins_if_it_bids_and_the_best_of_the_others_comes_next() -> None:
    play = Play(sellers=Sellers(first=(node(5), node(3))))
    play.bid(bid(1, 100), bid(2, 105), bid(3, 120))
    play.until(310)
    for number in 3, 1, 2:
        assert play.awarded()[-1] == number
        play.refuse(number)
    assert play.of(PublishAward)[0].why.startswith("number 3, and chosen by the buyer, of 3 bids")


def test_who_may_not_win_is_named_when_nobody_else_bids() -> None:
    play = Play(sellers=Sellers(but=frozenset({node(1)})))
    play.bid(bid(1, 100))
    play.until(100_000)
    assert play.state.outcome.why.startswith("no bid is valid (1 node excluded by the buyer)")


def test_who_may_not_win_takes_no_room_from_who_may() -> None:
    play = Play(sellers=Sellers(only=frozenset({node(BIDS_HEARD_MAX + 1)})))
    play.bid(*(bid(number, 100) for number in range(1, BIDS_HEARD_MAX + 2)))
    play.until(310)
    assert play.awarded() == [BIDS_HEARD_MAX + 1]


def test_the_next_is_awarded_at_once_when_the_winner_declines() -> None:
    play = Play()
    play.bid(bid(1, 100), bid(2, 110))
    play.until(310)
    play.refuse(1, Reason.BUSY, "one runs")
    assert play.awarded() == [1, 2] and play.of(Declined) == [
        Declined(node(1), "PASSED OVER", "it declined: one runs", "BUSY")
    ]


def test_the_next_is_awarded_after_two_seconds_of_silence() -> None:
    play = Play()
    play.bid(bid(1, 100), bid(2, 110))
    play.until(2_299)
    assert play.awarded() == [1]
    play.until(2_300)
    assert play.awarded() == [1, 2] and play.state.timed_out_winners == (node(1),)


def test_who_has_asked_for_the_order_gets_the_time_that_a_trial_may_take() -> None:
    play = Play()
    play.bid(bid(1, 100), bid(2, 110))
    play.until(400)
    play.tell(play.state.on_order_fetched, node(1), play.now_ms)
    due_ms = 400 + trial_ms(announce(), bid(1, 100).message)
    play.until(due_ms - 1)
    play.tell(play.state.on_order_fetched, node(1), play.now_ms)  # asking again and again gains nothing
    assert play.awarded() == [1]
    play.until(due_ms)
    assert play.awarded() == [1, 2]


def test_a_silent_winner_that_asks_late_is_tried_beside_the_next_one() -> None:
    play = Play()
    play.bid(bid(1, 100), bid(2, 110))
    play.until(2_500)
    play.tell(play.state.on_order_fetched, node(1), play.now_ms)
    assert play.state.open_awards == 2 and not play.state.timed_out_winners


def test_the_first_start_counts_also_of_somebody_who_was_passed_over() -> None:
    play = Play()
    play.bid(bid(1, 100), bid(2, 110))
    play.until(2_500)
    play.look(contract(play, 1))
    assert isinstance(play.state.outcome, Contract) and play.state.outcome.worker == node(1)
    assert play.state.outcome == contract(play, 1)
    before = play.state.outcome, list(play.effects)
    play.bid(bid(3, 1))
    play.until(90_000)
    assert (play.state.outcome, play.effects) == before


@pytest.mark.parametrize(
    ("said", "found"),
    [
        (bid(1, 100, done=5_000 * CYX), purse(1)),
        (bid(1, 100, done=5_000 * CYX), purse(1, done=5_000 * CYX, failed=500 * CYX)),
        (bid(1, 100), purse(1, stake=CYX // 3)),
        (bid(1, 100), None),
    ],
    ids=["record", "failures", "stake", "purse"],
)
def test_a_liar_is_passed_over_without_waiting_and_looked_at_again(said: Signed[Bid], found: Purse | None) -> None:
    play = Play()
    play.purses[1] = found
    play.bid(said, bid(2, 110))
    play.until(300)
    assert play.awarded() == [2]
    play.purses[1] = purse(1, done=said.message.done)  # the server was behind
    play.until(1_500)
    play.refuse(2)
    assert play.awarded() == [2, 1]


def test_a_better_record_than_was_claimed_is_no_lie() -> None:
    play = Play()
    play.purses[1] = purse(1, done=CYX)
    play.bid(bid(1, 100))
    play.until(300)
    assert play.awarded() == [1]


def test_a_server_that_does_not_answer_holds_a_sale_for_two_seconds() -> None:
    play = Play()
    play.held = True
    play.bid(bid(1, 100))
    play.held = False
    play.bid(bid(2, 110))
    play.until(1_999)
    assert not play.awarded()
    play.until(2_000)
    assert play.awarded() == [2]


def test_an_army_of_silent_bidders_is_tried_ever_more_at_a_time() -> None:
    play = Play()
    play.bid(*(bid(number, number) for number in range(1, 201)), bid(999, 500))
    play.until(60_000)
    assert 999 in play.awarded()
    assert play.state.open_awards <= OPEN_AWARDS_MAX


def test_strangers_that_the_chain_does_not_know_make_room_and_are_read_a_few_at_a_time() -> None:
    play = Play()
    play.held = True
    play.bid(*(bid(number, 1) for number in range(1, BIDS_HEARD_MAX + 20)))
    assert len(play.state.bidders.bids) == BIDS_HEARD_MAX and len(play.of(ReadPurse)) == CONCURRENT_PURSE_READS
    play.held = False
    play.purses = dict.fromkeys(range(1, BIDS_HEARD_MAX + 20))
    for one in play.of(ReadPurse):
        play.tell(play.state.on_purse, one.node, None, play.now_ms)  # type: ignore[union-attr]
    play.bid(bid(9_999, 300))
    play.until(1_000)
    assert play.awarded() == [9_999] and len(play.state.bidders.bids) == BIDS_HEARD_MAX


def test_who_let_us_wait_before_does_not_count() -> None:
    play = Play(1)
    play.bid(bid(1, 100), bid(2, 300))
    play.until(300)
    assert play.awarded() == [2]


def test_a_cancelled_sale_ends_at_once_unless_somebody_may_start() -> None:
    play = Play()
    play.bid(bid(1, 100), bid(2, 110))
    play.cancel()
    assert play.state.outcome == Unsold("cancelled")
    play = Play()
    play.bid(bid(1, 100), bid(2, 110))
    play.until(300)
    play.cancel()
    play.until(30_000)
    assert play.awarded() == [1] and play.state.outcome is None
    play.look(slot=play.state.last_slot + VOID_SLOTS)
    assert play.state.outcome is None
    play.look(slot=play.state.last_slot + VOID_SLOTS + 1)
    assert isinstance(play.state.outcome, Unsold)


def test_nothing_is_unsold_while_an_award_could_still_lead_to_a_start() -> None:
    play = Play()
    play.bid(bid(1, 100))
    play.until(120_000)
    assert play.state.outcome is None
    play.look(contract(play, 1), slot=2_000)
    assert isinstance(play.state.outcome, Contract)


def test_a_start_that_the_chain_shows_late_does_not_end_the_sale() -> None:
    play = Play()
    play.bid(bid(1, 100), bid(2, 110))
    play.until(300)
    for _ in range(9):
        play.look(newest=1)
    assert play.state.outcome is None


def test_a_cancellation_that_has_landed_unconfirmed_ends_the_sale() -> None:
    play = declined_by_all_winners()
    for _ in range(3):
        assert play.state.outcome is None
        play.look(newest=1)
    assert isinstance(play.state.outcome, Unsold)


def test_after_a_worker_that_delivered_nothing_paid_records_go_first_and_it_goes_last() -> None:
    play = Play(sellers=Sellers(last=frozenset({node(1)}), proven_first=True))
    play.purses[4] = purse(4, done=1)
    play.bid(bid(1, 10), bid(2, 20), bid(3, 30, done=1), bid(4, 200, done=1))  # the record of the third is a lie
    play.until(310)
    for number in 4, 2, 1:
        assert play.awarded()[-1] == number
        play.refuse(number)


def test_bids_above_the_limit_or_for_another_job_are_not_kept() -> None:
    play = Play()
    other = replace(bid(1, 100), message=Bid(job=bytes(32), price=1, starts_in_ms=0, work_ms=1, done=0, failed=0))
    play.bid(bid(2, 1_001), other)
    assert not play.state.bidders.bids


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
    play = Play(asked=(1, 2, 3, 4))
    for number, reason in reasons.items():
        play.refuse(number, reason, "this node charges at least 3 CYX" if reason is Reason.PRICE else "")
    play.until(ends_ms - 1)
    assert play.state.outcome is None
    play.until(ends_ms)
    assert (
        play.state.outcome.why.startswith("no node bid (")
        and " this node charges at least 3 CYX" in play.state.outcome.why
    )
    assert not play.of(VoidAwards)


def declined_by_all_winners():
    play = Play(asked=(1, 2))
    play.bid(bid(1, 10), bid(2, 20))
    for number in (1, 2):
        play.refuse(number, Reason.ORDER, "label 10 does not exist")
    play.until(5_000)
    assert play.awarded() == [1, 2] and play.of(VoidAwards) == [VoidAwards()] and play.state.outcome is None
    return play


def test_a_job_that_every_winner_declines_ends_when_its_awards_are_cancelled_on_the_chain():
    play = declined_by_all_winners()
    play.bid(bid(3, 5))
    play.until(6_000)
    assert play.awarded() == [1, 2], "its number is about to be used up"
    play.tell(play.state.voided)
    assert "label 10 does not exist (2 nodes rejecting the job)" in play.state.outcome.why


def test_awards_whose_cancellation_is_not_confirmed_are_waited_for():
    play = declined_by_all_winners()
    play.look(slot=play.state.last_slot + VOID_SLOTS)
    assert play.state.outcome is None
    play.look(slot=play.state.last_slot + VOID_SLOTS + 1)
    assert isinstance(play.state.outcome, Unsold)


def bid_for_queue(play: Play, number: int, price: int, starts_in_ms: int) -> None:
    message = structs.replace(bid(number, price).message, starts_in_ms=starts_in_ms)
    queue_bid = QueueBid(job=JOB, response=b"", position=int(starts_in_ms > 0))
    play.tell(play.state.on_queue_bid, Signed(node(number), message, b""), queue_bid, play.now_ms)


@pytest.mark.parametrize(("value_of_time", "winner"), [(0, 2), (1, 1)])
def test_a_late_bid_of_a_free_node_beats_a_cheaper_queue_unless_time_is_priced(value_of_time, winner) -> None:
    play = Play(asked=(1, 2))
    play.state.bidders.announce = announce(worth_micro_per_s=value_of_time)
    bid_for_queue(play, 1, 100, 3_600_000)
    play.until(3_000)
    bid_for_queue(play, 2, 200, 0)
    assert play.awarded() == [winner]


def test_an_upload_to_a_queue_lasts_until_it_stalls() -> None:
    play = Play(asked=(1,))
    play.state.bidders.announce = announce(data_mb=100)
    bid_for_queue(play, 1, 100, 86_400_000)
    play.tell(play.state.on_order_fetched, node(1), 0)
    for minute in range(1, 301):
        play.until(60_000 * minute)
        play.tell(play.state.record_upload, node(1), play.now_ms)
    assert play.state.open_awards == 1
    assert play.state.last_slot > 1_000 + play.now_ms // 400
    play.until(play.now_ms + 100_000)
    assert play.state.timed_out_winners == (node(1),)


def test_an_auction_that_64_later_jobs_have_overtaken_ends_without_a_transaction() -> None:
    play = Play(asked=(1,))
    bid_for_queue(play, 1, 100, 0)
    play.look(newest=64)
    assert play.state.outcome is None
    for _ in range(3):
        play.look(newest=65)
    assert play.state.outcome.is_overtaken

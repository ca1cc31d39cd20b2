"""The auction state machine under random bids, escrow reads, declines and chain updates.

It awards no node twice, limits open awards and never awards an invalid bid. It always ends, and ends unsold only when
no award can still start a contract.
"""

from __future__ import annotations

from collections.abc import Callable

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from contract_model.chain import CONFIG, CYX
from cyxnode.protocol.contract.accounts import Contract, Purse
from cyxnode.protocol.contract.money import min_deposit
from cyxnode.protocol.contract.statements import job_id
from cyxnode.protocol.envelope.envelope import Signed
from cyxnode.protocol.evidence.ranking import ranked, terms_of
from cyxnode.protocol.limits.trade import CONCURRENT_PURSE_READS, OPEN_AWARDS_MAX, VOID_SLOTS
from cyxnode.protocol.messages.trade import Bid, NoBid, Reason
from cyxnode.protocol.units import MicroCyx, NodeId
from cyxnode.scheduler.buyer.auction.auction import Auction, AuctionState
from cyxnode.scheduler.buyer.auction.bidding import Bidding
from cyxnode.scheduler.buyer.auction.bids import BidBook
from cyxnode.scheduler.buyer.auction.effects import Effect, PublishAward, ReadPurse, Unsold
from cyxnode.scheduler.buyer.auction.patience import JobPatience
from support.market.sale_world import announce

ME = NodeId(b"B" * 32)
JOB = job_id(ME, 1)
NODES = st.integers(0, 11).map(lambda number: NodeId(bytes([number]) * 32))
SLOT_MS = 400
pytestmark = pytest.mark.slow


class SaleMachine(RuleBasedStateMachine):
    """Interleaves random auction events with the passing of time."""

    def __init__(self) -> None:
        super().__init__()
        self.now_ms = 0
        self.awards: list[PublishAward] = []
        self.reading: list[NodeId] = []
        self.purses: dict[NodeId, Purse | None] = {}
        self.state = Auction(BidBook(JOB, announce(), CONFIG), Bidding(), JobPatience(), 1_000)
        self.tell()

    @property
    def slot(self) -> int:
        return 1_000 + self.now_ms // SLOT_MS

    def tell(self, change: Callable[..., None] = lambda: None, *arguments: object) -> None:
        """Apply an optional event, advance the auction and check its effects."""
        before = self.state.outcome
        change(*arguments)
        effects = self.state.advance(self.now_ms)
        if before is not None:
            assert self.state.outcome is before and not effects
        self.follow(effects)
        outcome = self.state.outcome
        if before is None and isinstance(outcome, Unsold):
            assert all(self.state.slot > award.terms.last_slot + VOID_SLOTS for award in self.awards)

    def follow(self, effects: list[Effect]) -> None:
        for effect in effects:
            if isinstance(effect, ReadPurse):
                assert effect.node not in self.reading
                self.reading.append(effect.node)
            elif isinstance(effect, PublishAward):
                self.check_award(effect)
                self.awards.append(effect)

    def check_award(self, award: PublishAward) -> None:
        assert award.worker not in [earlier.worker for earlier in self.awards]
        assert self.state.state is AuctionState.AWARDING and self.state.winners.open_count <= OPEN_AWARDS_MAX
        order = ranked(JOB, announce(), award.bids)
        assert tuple(order) == award.bids and order[award.turn].sender == award.worker
        bid = order[award.turn].message
        purse = self.purses[award.worker]
        assert purse is not None and purse.done >= bid.done
        assert purse.free_stake >= min_deposit("train", award.terms, CONFIG)
        assert award.terms == terms_of(announce(), bid, self.state.slot)

    @rule(node=NODES, price=st.integers(1, 12), done=st.sampled_from([0, 5_000 * CYX]))
    def bids(self, node: NodeId, price: int, done: int) -> None:
        bid = Bid(job=JOB, price=price * CYX, starts_in_ms=0, work_ms=10_000, done=done, failed=0)
        self.tell(self.state.on_bid, Signed(node, bid, b""), self.now_ms)

    @rule(node=NODES)
    def declines(self, node: NodeId) -> None:
        self.tell(self.state.on_decline, node, NoBid(job=JOB, reason=Reason.BUSY, hint=""))

    @rule(data=st.data(), done=st.sampled_from([0, 5_000 * CYX]), stake=st.integers(0, 8), shows=st.booleans())
    def answers(self, data: st.DataObject, done: int, stake: int, shows: bool) -> None:
        if self.reading:
            node = data.draw(st.sampled_from(self.reading))
            free = MicroCyx(stake * CYX)
            purse = Purse(node, MicroCyx(0), free, MicroCyx(0), free, MicroCyx(done), MicroCyx(0), 0, 1)
            self.answer(node, purse if shows else None)

    def answer(self, node: NodeId, purse: Purse | None) -> None:
        self.reading.remove(node)
        self.purses[node] = purse
        self.tell(self.state.on_purse, node, purse, self.now_ms)

    @rule(node=NODES)
    def asks_for_the_order(self, node: NodeId) -> None:
        self.tell(self.state.winners.on_order_fetched, node, self.now_ms)

    @rule(data=st.data())
    def starts(self, data: st.DataObject) -> None:
        valid = [award for award in self.awards if self.slot <= award.terms.last_slot]
        if valid and data.draw(st.integers(0, 4)) == 0:
            award = data.draw(st.sampled_from(valid))
            contract = Contract(job=JOB, requester=ME, worker=award.worker, terms=award.terms, started_slot=self.slot)
            self.tell(self.state.on_chain_state, self.slot, contract, 1)

    @rule(behind=st.integers(0, 5))
    def chain_moves(self, behind: int) -> None:
        self.tell(self.state.on_chain_state, self.slot - behind, None, 0)

    @rule(ms=st.integers(1, 5_000))
    def time_passes(self, ms: int) -> None:
        self.now_ms += ms
        self.tell()

    @rule(really=st.integers(0, 9))
    def cancels(self, really: int) -> None:
        if really == 0:
            self.state.cancel()
            self.tell()

    @invariant()
    def it_is_bounded(self) -> None:
        assert len(self.reading) <= CONCURRENT_PURSE_READS
        assert self.state.next_wake_ms(self.now_ms) > self.now_ms

    def teardown(self) -> None:
        """Assert that the sale ends when only time and the chain advance."""
        for _ in range(2_000):
            if self.state.outcome is not None:
                return
            for node in list(self.reading):
                self.answer(node, None)
            self.now_ms = int(min(self.now_ms + 1_000, self.state.next_wake_ms(self.now_ms)))
            self.tell()
            self.tell(self.state.on_chain_state, self.slot, None, 0)
        raise AssertionError(f"no end: {self.state}")


TestSale = SaleMachine.TestCase
TestSale.settings = settings(max_examples=50)

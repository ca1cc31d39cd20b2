"""Drives the buyer's auction state machine without a network or a chain."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace

from contract_model.chain import CONFIG, CYX
from cyxnode.protocol.contract.accounts import Contract, Purse
from cyxnode.protocol.contract.statements import job_id
from cyxnode.protocol.envelope.envelope import Signed
from cyxnode.protocol.messages.trade import Announce, Bid, NoBid, Reason
from cyxnode.protocol.units import JobId, MicroCyx, NodeId
from cyxnode.scheduler.buyer.auction.auction import Auction
from cyxnode.scheduler.buyer.auction.bidding import Bidding
from cyxnode.scheduler.buyer.auction.bids import BidBook
from cyxnode.scheduler.buyer.auction.declines import Declines
from cyxnode.scheduler.buyer.auction.effects import Effect, PublishAward, ReadPurse
from cyxnode.scheduler.buyer.auction.patience import JobPatience
from cyxnode.scheduler.buyer.auction.sellers import ANYBODY, Sellers
from cyxnode.scheduler.buyer.network_kinds import NetworkKind, OpenMarket
from support.market.sale_world import announce

ME = NodeId(b"B" * 32)
JOB = job_id(ME, 1)


def node(number: int) -> NodeId:
    return NodeId(number.to_bytes(32, "big"))


def bid(number: int, price: int, done: int = 0) -> Signed[Bid]:
    message = Bid(job=JOB, price=price * CYX // 100, starts_in_ms=0, work_ms=100_000, done=done, failed=0)
    return Signed(node(number), message, b"")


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


class AuctionDriver:
    """Feeds events to an auction and records its effects.

    Escrow reads complete immediately unless `delays_purse_reads` is set.
    """

    def __init__(
        self,
        *ignored: int,
        invitees: tuple[int, ...] = (),
        sellers: Sellers = ANYBODY,
        terms: Announce | None = None,
        network: NetworkKind | None = None,
        bidding: Bidding | None = None,
        patience: JobPatience | None = None,
    ) -> None:
        self.effects: list[Effect] = []
        self.purses: dict[int, Purse | None] = {}
        self.now_ms = 0
        self.delays_purse_reads = False
        terms = terms or announce()
        network = network or OpenMarket()
        invited = frozenset(map(node, invitees))
        bidders = BidBook(JOB, terms, CONFIG, sellers, network.winner_rule(terms), network.queues(terms.kind))
        bidders.shunned = frozenset(map(node, ignored))
        bidding = bidding or network.bidding(terms, sellers, SimpleNamespace(places=()), invited)
        self.state = Auction(bidders, bidding, patience or JobPatience(), 1_000, Declines(invited))
        self.tell()

    def tell(self, change: Callable[..., None] = lambda: None, *arguments: object) -> None:
        """Apply an event, advance the auction and answer its escrow reads."""
        change(*arguments)
        while effects := self.state.advance(self.now_ms):
            self.effects += effects
            for node in [one.node for one in effects if isinstance(one, ReadPurse) and not self.delays_purse_reads]:
                number = int.from_bytes(node, "big")
                self.state.on_purse(node, self.purses.get(number, purse(number)), self.now_ms)

    def bid(self, *bids: Signed[Bid]) -> None:
        for one in bids:
            self.tell(self.state.on_bid, one, self.now_ms)

    def refuse(self, number: int, reason: Reason = Reason.BUSY, hint: str = "") -> None:
        self.tell(self.state.on_decline, node(number), NoBid(job=JOB, reason=reason, hint=hint))

    def cancel(self) -> None:
        self.state.cancel()
        self.tell()

    def until(self, now_ms: int) -> None:
        """Advance the time, and wake the auction at each time that it requests."""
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


def contract(auction: AuctionDriver, number: int) -> Contract:
    terms = next(one.terms for one in auction.effects if isinstance(one, PublishAward) and one.worker == node(number))
    return Contract(job=JobId(JOB), requester=ME, worker=node(number), terms=terms, started_slot=0)

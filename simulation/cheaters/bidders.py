"""Dishonest bidders, which try to silence the counterbids of a large pool or to profit from hearing them.

A false bid never earns its key anything. It keeps cheaper providers quiet, so that the owner's real node wins at a
higher price. `FALSE_BIDDERS` therefore act under a second key, which `FalseBidder.act` opens: it fits `Cheat.act`.
`bid_last` changes how a provider's own node bids, and fits `Cheat.gossip_listener`.

Counterbids exist only in pools of more than FIRST_ASKED nodes, so smaller runs say little about these strategies.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import count

import msgspec
import trio
from msgspec import structs

from ...executor.inprocess.simulated import POOL
from ...protocol.contract.statements import job_id
from ...protocol.envelope.envelope import Signed
from ...protocol.envelope.gossip import TRADE_KINDS, check_gossip, trade_topic
from ...protocol.errors import CyxError
from ...protocol.evidence.ranking import cost, counterbids_window_ms, counts
from ...protocol.messages.deal import OrderAnswer, OrderRequest
from ...protocol.messages.trade import Announce, Award, Bid, NoBid, Reason
from ...protocol.ports.transport import GossipMessage
from ...protocol.units import JobId, NodeId
from ...scheduler.contract.market import MarketTopics
from ...scheduler.wire.protocols import ORDER
from ...scheduler.worker.bidding.bidding import AnnounceState
from ..plan import Machine
from ..world.world import BALANCE, STAKE, Peer, World

JUROR_MACHINE = Machine(rate=10_000, mflop_per_s=5_000, memory_mb=32_000)
WITHDRAW_INTERVAL_S = 0.4
WITHDRAWALS_MAX = 10
FAKE_AUCTION_INTERVAL_S = 2.0
FAKE_AUCTION_S = 1.5  # The time from a fake announce to its award.
LATE_BID_MARGIN_S = 0.5  # How long before the expected end of the bidding a late bid is sent.
NEVER = 256  # A repetition that no announce reaches.


@dataclass(slots=True)
class Liar:
    """A key that listens to the market topic, and publishes whatever its strategy tells it to."""

    world: World
    market: MarketTopics
    strategy: FalseBidder
    announces: dict[JobId, Announce] = field(default_factory=dict)  # The latest one of each job.
    bids: dict[JobId, list[Signed[Bid]]] = field(default_factory=dict)

    async def publish(self, message: msgspec.Struct) -> None:
        await self.market.party.wire.publish(trade_topic(POOL), message)

    def on_message(self, signed: Signed[msgspec.Struct]) -> None:
        match signed.message:
            case Announce() as announce:
                job = job_id(signed.sender, announce.number)
                self.announces[job] = announce
                self.world.nursery.start_soon(self.strategy.on_announce, self, job)
            case Bid() as bid:
                self.bids.setdefault(JobId(bid.job), []).append(Signed(signed.sender, bid, signed.raw))
            case Award() as award if award.worker == self.market.party.me:
                self.world.nursery.start_soon(self.strategy.on_award, self, Signed(signed.sender, award, signed.raw))

    def lowest_bid(self, job: JobId) -> Bid:
        """Return a bid of one micro-CYX. It differs at each repetition, or gossip would drop it as a duplicate."""
        return Bid(job=job, price=1, starts_in_ms=self.announces[job].repetition, work_ms=1_000, done=0, failed=0)


async def _do_nothing(liar: Liar, *arguments: object) -> None:
    return


async def _bid_lowest(liar: Liar, job: JobId) -> None:
    await liar.publish(liar.lowest_bid(job))


async def _bid_with_false_record(liar: Liar, job: JobId) -> None:
    await liar.publish(structs.replace(liar.lowest_bid(job), done=10**12))


async def _bid_with_late_start(liar: Liar, job: JobId) -> None:
    await liar.publish(structs.replace(liar.lowest_bid(job), starts_in_ms=3_600_000))


async def _bid_and_withdraw(liar: Liar, job: JobId) -> None:
    """Send each withdrawal together with the next bid, so that no provider finds a gap for its counterbid."""
    if liar.announces[job].repetition:
        return
    wire = liar.market.party.wire
    await liar.publish(liar.lowest_bid(job))
    for number in range(1, WITHDRAWALS_MAX + 1):
        await trio.sleep(WITHDRAW_INTERVAL_S)
        withdrawal = NoBid(job=job, reason=Reason.BUSY, hint=f"withdrawal {number}")
        next_bid = structs.replace(liar.lowest_bid(job), starts_in_ms=number)
        await wire.post(trade_topic(POOL), wire.seal(withdrawal), wire.seal(next_bid))


async def _decline(liar: Liar, award: Signed[Award]) -> None:
    hint = f"the award until slot {award.message.last_slot} came too late"
    await liar.publish(NoBid(job=award.message.job, reason=Reason.BUSY, hint=hint))


async def _fetch_order(liar: Liar, award: Signed[Award]) -> None:
    wire = liar.market.party.wire
    wire.transport.learn(award.sender, liar.announces[JobId(award.message.job)].addresses)
    with suppress(CyxError):
        await wire.ask(award.sender, ORDER, OrderRequest(job=award.message.job, award=award.raw), OrderAnswer)


async def _hold_fake_auctions(liar: Liar) -> None:
    """Copy the first real announce again and again, and give each copy's second-best bid an invalid award.

    The best bidder thus believes that it is about to win, and the others hear that its rival is taken.
    """
    wire = liar.market.party.wire
    while not liar.announces:  # noqa: ASYNC110
        await trio.sleep(FAKE_AUCTION_INTERVAL_S / 20)
    model = next(iter(liar.announces.values()))
    for number in count(1):
        job = job_id(wire.me, number)
        addresses = wire.transport.addresses()
        announce = structs.replace(model, number=number, sent_at_ms=wire.clock.unix_ms(), addresses=addresses)
        await liar.publish(announce)
        await trio.sleep(FAKE_AUCTION_S)
        bids = sorted(liar.bids.pop(job, ()), key=lambda bid: cost(model, bid.message))
        for bid in bids[1:2] if number % 2 else ():
            await liar.publish(Award(job, wire.seal(announce), bid.sender, 0, 0, bytes(64), (bid.raw,)))
        await trio.sleep(FAKE_AUCTION_INTERVAL_S - FAKE_AUCTION_S)


@dataclass(frozen=True, slots=True)
class FalseBidder:
    """The behavior of a key that takes part in auctions and never works. A registered one is an honest juror."""

    on_announce: Callable[[Liar, JobId], Awaitable[None]] = _bid_lowest
    on_award: Callable[[Liar, Signed[Award]], Awaitable[None]] = _do_nothing
    background: Callable[[Liar], Awaitable[None]] = _do_nothing
    is_registered: bool = True
    micro_cyx: int = STAKE
    stake: int = STAKE

    def new_peer(self, world: World, name: str) -> Peer:
        """Create the peer for `run`."""
        peer = world.new_peer(name, JUROR_MACHINE, micro_cyx=self.micro_cyx)
        peer.settings = replace(peer.settings, provider=False, stake=self.stake)
        return peer

    async def run(self, world: World, peer: Peer) -> None:
        """Start a peer from `new_peer`, and let it lie until cancelled."""
        if self.is_registered:
            await world.start(peer)
            assert peer.node is not None
            market = peer.node.awards.market
        else:
            await world.open_requester(peer, lambda event: None)
            assert peer.service is not None
            market = peer.service.sales.market
        liar = Liar(world, market, self)
        async with market.subscribe(POOL, liar.on_message):
            await self.background(liar)
            await trio.sleep_forever()

    async def act(self, world: World, owner: Peer) -> None:
        """Lie under a new key that belongs to the owner of a node."""
        accomplice = self.new_peer(world, f"second key of {owner.name}")
        owner.other_keys.append(accomplice.node_id)
        await self.run(world, accomplice)


FALSE_BIDDERS: dict[str, FalseBidder] = {
    "unstaked-bidder": FalseBidder(is_registered=False, micro_cyx=0),
    # The buyer rejects these bids.
    "boasting-bidder": FalseBidder(_bid_with_false_record),
    "understaked-bidder": FalseBidder(stake=STAKE // 3),  # The registration locks all of it.
    "slow-bidder": FalseBidder(_bid_with_late_start),
    # These win the award, until the buyer ignores them.
    "declining-bidder": FalseBidder(on_award=_decline),
    "silent-bidder": FalseBidder(),
    "stalling-bidder": FalseBidder(on_award=_fetch_order),
    "withdrawing-bidder": FalseBidder(_bid_and_withdraw),
    "fake-auctioneer": FalseBidder(_do_nothing, background=_hold_fake_auctions, is_registered=False, micro_cyx=BALANCE),
}


def undercut(announce: Announce, own_bid: Bid, rival_cost: int) -> Bid:
    """Return `own_bid` at the highest price that costs less than `rival_cost`, or unchanged if it would be lower."""
    low, high = own_bid.price, announce.price_limit
    while low < high:
        middle = (low + high + 1) // 2
        bid = structs.replace(own_bid, price=middle)
        low, high = (middle, high) if counts(announce, bid) and cost(announce, bid) < rival_cost else (low, middle - 1)
    return structs.replace(own_bid, price=low)


def bid_last(world: World, peer: Peer, saving: float = 0.0) -> Callable[[GossipMessage], None]:
    """Return a gossip listener with which a provider holds back its bid, and then undercuts the best one.

    It saves the buyer one unit, or the share `saving` of the cost. It never goes below its honest price, and knows
    which bids are false.
    """
    heard_bids = dict[JobId, dict[NodeId, Bid]]()

    async def bid_late(job: JobId, signed: Signed[Announce]) -> None:
        assert peer.node is not None
        bidder = peer.node.bidder
        _, registry = await bidder.chain.registry(POOL)
        await trio.sleep(max(0.2, counterbids_window_ms(len(registry.places)) / 1_000 - LATE_BID_MARGIN_S))
        own_bid = await bidder.quote(job, signed.message, signed.sender)
        if isinstance(own_bid, Bid):
            providers = {provider.node_id for provider in world.peers}
            costs = [cost(signed.message, bid) for node, bid in heard_bids[job].items() if node in providers]
            rival_cost = int(min(costs, default=0) * (1 - saving))
            await bidder.publish_bid(job, signed, undercut(signed.message, own_bid, rival_cost))

    async def try_bid_late(job: JobId, signed: Signed[Announce]) -> None:
        with suppress(CyxError):
            if peer.node is not None:
                await bid_late(job, signed)

    def on_gossip(message: GossipMessage) -> None:
        if message.topic != trade_topic(POOL) or peer.node is None:
            return
        genesis = world.cluster.genesis_hash
        _, records, _ = check_gossip(message.data, genesis, TRADE_KINDS, peer.clock.unix_ms(), world.opened.open_bundle)
        for signed in records:
            match signed.message:
                case Announce() as announce if (job := job_id(signed.sender, announce.number)) not in heard_bids:
                    heard_bids[job] = {}
                    bidder = peer.node.bidder
                    # The node believes that it has bid, so it neither answers nor counterbids.
                    bidder.announces[job] = AnnounceState(bidder.now_ms(), next_repetition=NEVER, has_bid=True)
                    world.nursery.start_soon(try_bid_late, job, Signed(signed.sender, announce, signed.raw))
                case Bid() as bid if bid.job in heard_bids:
                    heard_bids[JobId(bid.job)].setdefault(signed.sender, bid)

    return on_gossip

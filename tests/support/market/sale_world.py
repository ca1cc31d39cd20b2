"""Buyers and sellers on one pool, in virtual time: the real transport in memory, and the model of the chain."""

from __future__ import annotations

import itertools
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import msgspec
import trio

from contract_model.chain import CONFIG, CYX, ModelChain, ModelLedger
from cyxnode.executor.inprocess.simulated import simulated_order
from cyxnode.ledger.journal import MemoryJournal
from cyxnode.p2p.memory.network import MemoryNetwork, constant_latency
from cyxnode.p2p.memory.transport import MemoryTransport
from cyxnode.protocol.contract.accounts import Contract, Purse
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.envelope.envelope import Signed
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import CyxError, Refusal, TransientError
from cyxnode.protocol.evidence.ranking import terms_of
from cyxnode.protocol.limits.trade import INSTALMENT_S
from cyxnode.protocol.messages.trade import Announce, Bid
from cyxnode.protocol.order import encode_order, order_hash
from cyxnode.protocol.pool_ids import pool_id
from cyxnode.protocol.ports.compute import Order, TrialResult, WorkSession
from cyxnode.protocol.ports.ledger import Ledger
from cyxnode.protocol.slots import DeviceSlot
from cyxnode.protocol.units import JobId, NodeId
from cyxnode.scheduler.buyer.auction.sale import Sale, Sales
from cyxnode.scheduler.buyer.network_kinds import OpenMarket
from cyxnode.scheduler.buyer.quote import Quote
from cyxnode.scheduler.buyer.request import JobRequest
from cyxnode.scheduler.contract.events import JobEvent
from cyxnode.scheduler.contract.market import MarketTopics
from cyxnode.scheduler.wire.party import Party
from cyxnode.scheduler.wire.wire import Wire
from cyxnode.scheduler.worker.awards.awards import AwardHandler
from cyxnode.scheduler.worker.awards.market_jobs import MarketJobs
from cyxnode.scheduler.worker.bidding.bidding import Bidder
from cyxnode.scheduler.worker.bidding.chain_cache import ChainCache
from cyxnode.scheduler.worker.bidding.jurors import JurorCount
from cyxnode.scheduler.worker.bidding.leaser import SlotLeaser
from cyxnode.scheduler.worker.bidding.quoter import Quoter
from cyxnode.scheduler.worker.bidding.quoting import Offer, Situation, objection, overstated
from cyxnode.scheduler.worker.bidding.throughput import Throughput
from cyxnode.simulation.world.clock import SeededRandomness, VirtualClock
from support.market.fixed_slots import cpu_slot

POOL = pool_id("float32")
UNITS = 100
TRAIN = b"train" * 1_000
ORDER = encode_order(simulated_order(UNITS, data=TRAIN)[0])

WORK_MFLOP = 100_000


def announce(number: int = 1, **changes: object) -> Announce:
    """Return an announcement of a job that takes 100 s and costs 1 CYX on a default node."""
    fields: dict[str, object] = {
        "number": number, "repetition": 0, "sent_at_ms": 0, "kind": "train", "pool": POOL,
        "spec_hash": order_hash(ORDER), "units": UNITS, "work_mflop": WORK_MFLOP, "data_mb": 1,
        "state_mb": 1, "judged_mb": 1, "memory_mb": 100, "region": "", "device": "", "price_limit": 10 * CYX,
        "cost_limit": 20 * CYX, "juror_memory_mb": 100, "min_jury": 3, "instalment_s": INSTALMENT_S,
        "judging_slots": CONFIG.waits.judging, "worth_micro_per_s": 0, "addresses": (),
    }  # fmt: skip
    return Announce(**(fields | changes))  # type: ignore[arg-type]


def situation(buyer: Purse, own: Purse | None, jurors: int = 20) -> Situation:
    """Return the situation of an idle node that requires 20 jurors, with `jurors` registered and online."""
    return Situation(buyer, own, CONFIG, lambda terms: JurorCount(jurors, jurors, jurors), 20, busy=False, ignored_s=0)


@dataclass
class ModelSession:
    """A fake session whose trial takes `unit_ms` of virtual time, and then returns or raises `fails`."""

    attempt_: TrialResult
    fails: CyxError | None = None

    async def attempt(self, perturbed_runs) -> TrialResult:
        await trio.sleep(self.attempt_.unit_ms / 1_000)
        if self.fails:
            raise self.fails
        return self.attempt_


@dataclass
class ModelCompute:
    """A fake of the parts of the Compute port that a sale uses."""

    attempt: TrialResult = field(default_factory=lambda: TrialResult(900, 900_000, 100_000, ""))
    pools: tuple[bytes, ...] = (POOL,)
    slots: tuple[DeviceSlot, ...] = (cpu_slot(8_000),)
    opened: int = 0
    fails: CyxError | None = None
    starts_s: float = 0.0
    is_prepared: bool = False

    def prepare(self, within_s: float = 0.0) -> None:
        self.is_prepared = True

    @asynccontextmanager
    async def work(self, order: Order) -> AsyncIterator[ModelSession]:
        self.opened += 1
        await trio.sleep(self.starts_s)
        async with trio.open_nursery():  # A real session has a nursery for its subprocess.
            yield ModelSession(self.attempt, self.fails)


@dataclass
class ModelData:
    """A fake data service. A download takes `delay_s`, and with `drips` it fails as too slow."""

    blobs: dict[str, bytes] = field(default_factory=lambda: {cid_of(TRAIN): TRAIN})
    delay_s: float = 0.0
    drips: bool = False
    is_unpaid_output = None

    def of_buyer(self, buyer: NodeId) -> ModelData:
        return self

    async def lend(
        self, cid: str, sources: Sequence[NodeId], *, job: JobId, max_bytes: int, keep_cached: bool = False
    ) -> bytes:
        await trio.sleep(self.delay_s)
        if self.drips:
            raise TransientError("it comes at 90 bytes a second")
        if len(self.blobs[cid]) > max_bytes:
            raise Refusal("it is larger than was announced")
        return self.blobs[cid]


@dataclass
class Seller:
    """A selling node. `engaged` lists the contracts that it has started."""

    party: Party
    market: MarketTopics
    bidder: Bidder
    leaser: SlotLeaser
    quoter: Quoter
    awards: AwardHandler
    compute: ModelCompute
    data: ModelData
    engaged: list[tuple[Contract, Order]] = field(default_factory=list)

    @property
    def me(self) -> NodeId:
        return self.party.me


@dataclass
class World:
    """One network and one chain."""

    network: MemoryNetwork[MemoryTransport]
    nursery: trio.Nursery
    chain: ModelChain = field(default_factory=ModelChain)
    parties: list[Party] = field(default_factory=list)
    see: Callable[[ModelLedger], Ledger] = lambda ledger: ledger

    async def party(self) -> Party:
        """Add a party that is connected to all others."""
        key = KeyPair(len(self.parties).to_bytes(32, "big"))
        transport = MemoryTransport(self.network, key.node_id)
        await self.nursery.start(_live, transport)
        wire = Wire(transport, key, CONFIG.genesis, VirtualClock())
        ledger = self.see(ModelLedger(self.chain, key.node_id))
        party = Party(wire, ledger, MemoryJournal(), SeededRandomness(random.Random(1)), self.nursery)
        for other in self.parties:
            await transport.connect(other.wire.transport.addresses()[0])
        self.parties.append(party)
        return party

    async def seller(
        self,
        *,
        rate: int = 10_000,
        stake: int = 200 * CYX,
        engage: Callable[[Contract], Awaitable[None]] | None = None,
        silent: bool = False,
        pool: bytes = POOL,
        has_hub_token: bool = False,
    ) -> Seller:
        """Add a seller with 1,000 MFLOP/s at `rate` micro-CYX per second. A silent one bids but ignores awards."""
        party = await self.party()
        compute = ModelCompute(pools=(pool,))
        data = ModelData()
        self.chain.fund(party.me, stake=stake, pools=(POOL,))
        offer = Offer(frozenset(["train"]), 8_000, 50_000, "", 1_000, rate, has_hub_token=has_hub_token)
        throughput = Throughput(party.journal, party.wire.clock, 1_000)
        leaser = SlotLeaser(party.wire, compute, lambda *_: offer, throughput, CONFIG)  # type: ignore[arg-type]
        chain_cache = ChainCache(party)
        quoter = Quoter(party, leaser, chain_cache, 3, CONFIG)
        bidder = Bidder(party, quoter, chain_cache, lambda *_: offer)
        engaged: list[tuple[Contract, Order]] = []

        async def work(contract: Contract, order: Order, _session: WorkSession) -> None:
            engaged.append((contract, order))
            if engage is not None:
                await engage(contract)

        market = MarketTopics(party)
        awards = AwardHandler(
            bidder, leaser, quoter, market, MarketJobs(party, leaser, bidder.quote, quoter.ignored, data), work
        )
        if silent:
            self.nursery.start_soon(self._only_bid, market, bidder)
        else:
            self.nursery.start_soon(awards.run, pool)
        return Seller(party, market, bidder, leaser, quoter, awards, compute, data, engaged)

    async def _only_bid(self, market: MarketTopics, bidder: Bidder) -> None:
        def on_message(signed: Signed[msgspec.Struct]) -> None:
            if isinstance(signed.message, Announce):
                bidder.on_announce(Signed(signed.sender, signed.message, signed.raw))

        async with market.subscribe(POOL, on_message):
            await trio.sleep_forever()

    async def buyer(self, *, balance: int = 1_000 * CYX) -> Sales:
        """Add a buyer with `balance` in escrow."""
        party = await self.party()
        if balance:
            self.chain.fund(party.me, balance=balance)
        sales = Sales(party, MarketTopics(party), OpenMarket())
        sales.start()
        return sales


async def _live(transport: MemoryTransport, task_status: trio.TaskStatus[None]) -> None:
    async with transport.run():
        task_status.started()
        await trio.sleep_forever()


@asynccontextmanager
async def world(*, see: Callable[[ModelLedger], Ledger] = lambda ledger: ledger) -> AsyncIterator[World]:
    """Yield a world with three registered jurors, no parties yet and a latency of 20 ms."""
    network = MemoryNetwork[MemoryTransport](random.Random(1), latency=constant_latency(0.02))
    async with network.run(), trio.open_nursery() as nursery:
        new_world = World(network, nursery, see=see)
        for judge in range(3):
            new_world.chain.fund(NodeId(bytes([judge]) * 32), stake=100 * CYX, pools=(POOL,))
        yield new_world
        nursery.cancel_scope.cancel()


def sale(sales: Sales, announce: Announce, order: bytes = ORDER) -> tuple[Sale, list[tuple[float, JobEvent]]]:
    """Return a sale, and the list that collects its events with their times."""
    events = list[tuple[float, JobEvent]]()
    return Sale(sales, announce, order, lambda one: events.append((trio.current_time(), one))), events


def assert_fits(request: JobRequest, attempt: TrialResult) -> None:
    """Assert that a worker with this trial result accepts the request's announcement, at any price."""
    announcement = Quote.of(request).announce(1, JobId(bytes(32)), CONFIG.waits.judging)
    assert objection(announcement, attempt) == ""
    for price, work_ms in itertools.product((1, 10**6, 10**10), (1_000, 10**7)):
        bid = Bid(job=bytes(32), price=price, starts_in_ms=0, work_ms=work_ms, done=0, failed=0)
        assert overstated(announcement, terms_of(announcement, bid, 0), attempt) == ""

"""Parties and jurors of contracts in one process and in virtual time: the real services, a model of the chain."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any

import trio

from contract_model.chain import CYX, ModelChain, ModelLedger
from cyxnode.executor.inprocess.simulated import POOL, SimulatedCompute, simulated_order
from cyxnode.ledger.journal import MemoryJournal
from cyxnode.p2p.memory.network import MemoryNetwork
from cyxnode.p2p.memory.transport import MemoryTransport
from cyxnode.protocol.contract.accounts import Contract, Terms
from cyxnode.protocol.contract.instructions import Instruction, Start
from cyxnode.protocol.contract.statements import award_message, job_id
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import ChainUnreachable, PeerUnreachable
from cyxnode.protocol.limits.data import STORED_MAX_BYTES
from cyxnode.protocol.order import encode_order, order_hash
from cyxnode.protocol.ports.compute import Order
from cyxnode.protocol.ports.machine import Journal
from cyxnode.protocol.units import JobId, MicroCyx, NodeId
from cyxnode.scheduler.chronicle.facts import AnyFact, Reached
from cyxnode.scheduler.data.service import May
from cyxnode.scheduler.deal.cases import Cases
from cyxnode.scheduler.deal.juror import Juror
from cyxnode.scheduler.deal.office import Office, open_office
from cyxnode.scheduler.purchase.buyer import FOR_SALE, Buyer
from cyxnode.scheduler.purchase.result import Outcome
from cyxnode.scheduler.wire.party import Party
from cyxnode.scheduler.wire.supervision import supervised
from cyxnode.scheduler.wire.wire import Wire
from cyxnode.scheduler.workshop.worker import Worker
from cyxnode.simulation.world.clock import SeededRandomness, VirtualClock

PRICE, FEE = MicroCyx(10 * CYX), MicroCyx(CYX // 10)
JURORS = 9


@dataclass
class Blobs:
    """The store of one key, which outlives its process, and the door to it."""

    world: DealWorld
    me: NodeId
    held: dict[str, bytes] = field(default_factory=dict)
    may: dict[tuple[str, JobId], May] = field(default_factory=dict)
    by_contract: object = None

    @property
    def store(self) -> Blobs:
        return self

    async def put(self, source: bytes, *, until_ms: int) -> str:
        await trio.lowlevel.checkpoint()
        source = source if isinstance(source, bytes) else b"".join(source)
        cid = cid_of(source)
        self.held[cid] = source
        return cid

    def keep(self, cid: str, until_ms: int) -> None:
        """Nothing is ever forgotten here."""

    def drop(self, cid: str) -> None:
        self.held.pop(cid, None)

    def grant(self, cid: str, may: May, *, job: JobId, until_ms: int) -> None:
        self.may[cid, job] = may

    def revoke(self, cid, job):
        self.may.pop((cid, job), None)

    def resolve(self, name):
        return name

    async def entitles(self, cid, job, node):
        if (may := self.may.get((cid, job))) is None:
            return self.by_contract is not None and await self.by_contract(cid, job, node)
        return await may(node) if callable(may) else node in may

    async def fetch(self, cid: str, sources: Sequence[NodeId], *, job: JobId, most_bytes: int) -> bytes:
        await trio.sleep(0.01)
        for source in () if cid in self.held else sources:
            theirs = self.world.blobs.get(source)
            if theirs is None or not self.world.network.reachable(self.me, source) or cid not in theirs.held:
                continue
            if await theirs.entitles(cid, job, self.me) and len(theirs.held[cid]) <= most_bytes:
                self.held[cid] = theirs.held[cid]
        if cid not in self.held:
            raise PeerUnreachable(f"nobody gives {cid}")
        return self.held[cid]

    async def view(self, cid, sources=(), *, job=b"", most_bytes=STORED_MAX_BYTES):
        return await self.fetch(cid, sources, job=job, most_bytes=most_bytes)

    def size(self, cid):
        return len(self.held[cid]) if cid in self.held else None

    async def spool(self, size, fill):
        data = bytearray()
        await fill(data.extend)
        return memoryview(data)

    async def lend(
        self, cid: str, sources: Sequence[NodeId], *, job: JobId, most_bytes: int, again: bool = False
    ) -> bytes:
        return await self.fetch(cid, sources, job=job, most_bytes=most_bytes)

    async def lend_part(self, cid: str, sources: Sequence[NodeId], *, job: JobId, patience: object) -> bytes:
        return await self.fetch(cid, sources, job=job, most_bytes=STORED_MAX_BYTES)


@dataclass
class FlakyLedger(ModelLedger):
    """The chain as long as the world says that it answers."""

    world: Any = None

    async def slot(self) -> int:
        if self.world.chain_away:
            raise ChainUnreachable("the RPC server is away")
        return await super().slot()

    async def submit(self, *wished: Instruction) -> str:
        await self.slot()
        return await super().submit(*wished)


@dataclass
class Actor:
    """One key and its running services."""

    key: KeyPair
    office: Office
    cases: Cases
    buyer: Buyer
    worker: Worker
    juror: Juror
    compute: SimulatedCompute
    saved: list[bytes]

    @property
    def me(self) -> NodeId:
        return self.key.node_id


@dataclass
class DealWorld:
    """Everybody's chain, network and disks."""

    nursery: trio.Nursery
    network: MemoryNetwork[MemoryTransport]
    chain: ModelChain = field(default_factory=ModelChain)
    chain_away: bool = False
    blobs: dict[NodeId, Blobs] = field(default_factory=dict)
    journals: dict[NodeId, Journal] = field(default_factory=dict)
    computes: dict[NodeId, Any] = field(default_factory=dict)
    scopes: dict[NodeId, trio.CancelScope] = field(default_factory=dict)
    actors: dict[str, Actor] = field(default_factory=dict)
    saved: dict[NodeId, list[bytes]] = field(default_factory=dict)  # results, where their buyers want them
    news: list[tuple[str, AnyFact]] = field(default_factory=list)
    outcomes: dict[JobId, Outcome] = field(default_factory=dict)
    number: int = 0

    def key(self, name: str) -> KeyPair:
        return KeyPair(sha256(name.encode()).digest())

    def id(self, name: str) -> NodeId:
        return self.key(name).node_id

    async def add(self, name: str, compute: Any = None) -> Actor:
        """Start a process for a key, with whatever its last one left on its disk."""
        me = self.id(name)
        self.computes[me] = compute or self.computes.get(me) or SimulatedCompute()
        actor: Actor = await self.nursery.start(self._live, name)
        return actor

    async def _live(self, name: str, task_status: Any) -> None:
        key, compute = self.key(name), self.computes[self.id(name)]
        me = key.node_id
        transport = MemoryTransport(self.network, me)
        blobs = self.blobs.setdefault(me, Blobs(self, me))
        blobs.may.clear()
        journal = self.journals.setdefault(me, MemoryJournal())
        with trio.CancelScope() as self.scopes[me]:
            async with transport.run(), trio.open_nursery() as nursery:
                for other in self.scopes:
                    transport.learn(other, (str(self.network.address_of(other)),))
                for actor in self.actors.values():
                    actor.office.party.wire.transport.learn(me, transport.addresses())
                wire = Wire(transport, key, self.chain.program.config.genesis, VirtualClock())
                ledger = FlakyLedger(self.chain, me, self)
                party = Party(wire, ledger, journal, SeededRandomness(random.Random(name)), nursery)
                office = await open_office(party, blobs, lambda job, fact: self.news.append((name, fact)))
                cases = Cases(office)
                services = Buyer(office, cases), Worker(office, cases, compute), Juror(office, cases, compute)
                actor = Actor(key, office, cases, *services, compute, self.saved.setdefault(me, []))
                for service in (cases, actor.buyer, actor.worker, actor.juror):
                    service.start()
                self.actors[name] = actor
                if name.startswith("juror"):
                    nursery.start_soon(actor.juror.stand, POOL)
                for other in list(self.actors.values())[:1]:
                    if other is not actor:
                        await transport.connect(other.office.party.wire.transport.addresses()[0])
                task_status.started(actor)
                await trio.sleep_forever()

    def kill(self, name: str) -> None:
        """As a power cut does."""
        self.scopes[self.id(name)].cancel()
        self.network.kill(self.id(name))
        self.actors.pop(name, None)

    async def restart(self, name: str) -> Actor:
        """A new process, which goes on by itself."""
        actor = await self.add(name)
        await actor.worker.resume()
        offered = [key.removeprefix(FOR_SALE) for key, _ in actor.office.party.journal.items(FOR_SALE)]
        bought = [job for job, case in actor.cases.items() if case.requester == actor.me and not case.closed]
        for job in (*offered, *bought):
            if (contract := await actor.buyer.find(job)) is not None:
                actor.buyer.follow(contract, saver(actor.saved))
        return actor

    def start(
        self,
        buyer: str,
        worker: str,
        *,
        units: int = 20,
        slots: int = 3_000,
        train: bytes = b"training data",
        order: Order | None = None,
    ) -> tuple[Contract, Order]:
        """Put a contract on the chain."""
        self.number += 1
        order = order or sample_order(units, self.number, train)
        for cid, data in order.blobs.items():
            self.blobs[self.id(buyer)].held[cid] = self.blobs[self.id(worker)].held[cid] = data
        now = self.chain.now()
        terms = Terms(
            number=self.number, pool=POOL, spec_hash=order_hash(order.encoded), price=PRICE, fee=FEE, units=units,
            memory_mb=100, slots=slots, last_slot=now + 150,
        )  # fmt: skip
        program, config = self.chain.program, self.chain.program.config
        message = award_message(config.genesis, program.program, self.id(buyer), self.id(worker), terms)
        program.execute(self.id(worker), [Start(self.id(buyer), terms, self.key(buyer).sign(message))])
        contract = program.contracts[job_id(self.id(buyer), self.number)]
        self.journals[self.id(buyer)].note(FOR_SALE + contract.job, order.encoded)
        return contract, order

    def begin(self, worker: str, contract: Contract, order: Order) -> None:
        """Let the worker do what it has bound itself to."""
        actor = self.actors[worker]

        async def work() -> None:
            async with actor.compute.work(order) as session:
                await actor.worker.fulfil(contract, order, session)

        actor.office.party.nursery.start_soon(supervised, contract.job, work)

    def follow(self, buyer: str, contract: Contract, order: Order) -> None:
        """Let the buyer look after a contract; `outcomes` has what comes of it."""
        actor = self.actors[buyer]

        async def follow() -> None:
            purchase = actor.buyer.follow(contract, saver(actor.saved))
            self.outcomes[contract.job] = await purchase.result_or_rest()

        actor.office.party.nursery.start_soon(follow)

    async def deal(self, buyer: str = "buyer", worker: str = "worker", **terms: Any) -> tuple[JobId, Outcome]:
        """Buy something, from the start to the outcome."""
        contract, order = self.start(buyer, worker, **terms)
        self.begin(worker, contract, order)
        actor = self.actors[buyer]
        return contract.job, await actor.buyer.follow(contract, saver(actor.saved)).result_or_rest()

    async def ended(self, job: JobId, *, within_s: float = 3 * 86_400) -> None:
        """Wait until the contract is no longer on the chain, and everybody has seen that."""
        with trio.fail_after(within_s):
            while job in self.chain.program.contracts:
                await self.chain.changed.wait()
        await trio.sleep(60)

    def wealth(self, name: str) -> int:
        """Balance and stake."""
        purse = self.chain.program.purses[self.id(name)]
        return purse.balance + purse.stake

    def heard(self, name: str, kind: type[Any]) -> list[Any]:
        """Facts of one kind that somebody told."""
        return [news for who, news in self.news if who == name and isinstance(news, kind)]

    def reached(self, name: str, stage: str) -> list[str]:
        """Details of a stage, each time that somebody told of it."""
        return [fact.detail for fact in self.heard(name, Reached) if fact.stage == stage]


def gains(world: DealWorld, *names: str) -> tuple[int, ...]:
    """Since the world began: the buyer has 1,000 CYX, all others 1,500."""
    return tuple(world.wealth(name) - (1_000 if name == "buyer" else 1_500) * CYX for name in names)


def saver(saved: list[bytes]) -> Callable[[bytes], Any]:
    async def save(result: bytes) -> None:
        await trio.lowlevel.checkpoint()
        saved.append(result)

    return save


def sample_order(units: int, seed: int, train: bytes = b"training data") -> Order:
    """For SimulatedCompute."""
    order, blobs = simulated_order(units, data=train, seed=seed)
    return Order(encode_order(order), blobs)


@asynccontextmanager
async def open_deals(jurors: int = JURORS, **computes: Any) -> AsyncIterator[DealWorld]:
    """A buyer, a worker and a Roll of jurors. `computes` replace the honest machines of some of them."""
    network: MemoryNetwork[MemoryTransport] = MemoryNetwork(random.Random(1))
    failure: Exception | None = None
    async with network.run(), trio.open_nursery() as nursery:
        world = DealWorld(nursery, network)
        world.chain.fund(world.id("buyer"))
        world.chain.fund(world.id("worker"), stake=500 * CYX)
        names = [f"juror{number}" for number in range(jurors)]
        for name in names:
            world.chain.fund(world.id(name), stake=500 * CYX, pools=(POOL,))
        await trio.sleep(4)
        for name in ("buyer", "worker", *names):
            await world.add(name, computes.get(name))
        try:
            yield world
        except Exception as error:
            failure = error  # raised below: the nursery would wrap it
        nursery.cancel_scope.cancel()
    if failure is not None:
        raise failure

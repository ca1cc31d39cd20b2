"""Parties and jurors of contracts in one process and in virtual time: the real services, on a model of the chain.

Contracts are put on the chain directly, so there is no auction and no presence gossip.
"""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from hashlib import sha256
from typing import Any

import structlog
import trio

from contract_model.chain import CYX, SLOT_S, ModelChain, ModelLedger
from cyxnode.executor.inprocess.hash_chain import states
from cyxnode.executor.inprocess.simulated import POOL, SimulatedCompute, simulated_order
from cyxnode.ledger.journal import MemoryJournal
from cyxnode.p2p.memory.network import MemoryNetwork
from cyxnode.p2p.memory.transport import MemoryTransport
from cyxnode.p2p.store.backends import MemoryStorage
from cyxnode.p2p.store.store import BlobStore
from cyxnode.protocol.contract.accounts import Contract, Terms
from cyxnode.protocol.contract.instructions import Instruction, Start
from cyxnode.protocol.contract.statements import award_message, job_id
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import ChainUnreachable, CyxError, PeerUnreachable
from cyxnode.protocol.limits.deal import ALIVE_INTERVAL_S
from cyxnode.protocol.members.member_list import Home, MemberList
from cyxnode.protocol.members.roster import Roster
from cyxnode.protocol.order import decode_order, encode_order, order_hash
from cyxnode.protocol.ports.compute import Order
from cyxnode.protocol.ports.members import PUBLIC, Members
from cyxnode.protocol.units import JobId, MicroCyx, NodeId
from cyxnode.scheduler.buyer.leaving import Leaving
from cyxnode.scheduler.buyer.purchase.checkpoints import PaidWork, holders
from cyxnode.scheduler.buyer.purchase.purchase import Purchase, PurchaseOptions
from cyxnode.scheduler.buyer.purchase.purchases import Purchases
from cyxnode.scheduler.buyer.replacement import WorkerDeadlines
from cyxnode.scheduler.contract.events import Reached
from cyxnode.scheduler.contract.ports import Ports
from cyxnode.scheduler.node import Node, NodeSettings
from cyxnode.scheduler.wire.supervision import plain_nursery, supervised
from cyxnode.simulation.world.clock import SeededRandomness, VirtualClock

PRICE = MicroCyx(30 * CYX)
FEE = MicroCyx(CYX // 10)
STAKE = 500 * CYX
SECOND_BUYER_KEY = NodeId(bytes([7]) * 32)
PAY = PRICE * 9 // 10
UNITS = 30
HOUR = 3_600
DISK_BYTES = 10**9


@dataclass
class FlakyLedger(ModelLedger):
    """One key's RPC server. `before` and `after` see each transaction, and may raise."""

    away: bool = False
    before: Callable[[tuple[Instruction, ...]], None] = lambda instructions: None
    after: Callable[[tuple[Instruction, ...]], None] = lambda instructions: None

    async def slot(self) -> int:
        if self.away:
            raise ChainUnreachable("the RPC server is away")
        return await super().slot()

    async def submit(self, *instructions: Instruction) -> str:
        await self.slot()
        self.before(instructions)
        transaction = await super().submit(*instructions)
        self.after(instructions)
        return transaction


@dataclass
class Machine:
    """One key, and all that outlives its process. `node` and `purchases` are those of its latest process."""

    key: KeyPair
    compute: Any
    ledger: FlakyLedger
    journal: MemoryJournal = field(default_factory=MemoryJournal)
    store: BlobStore = field(default_factory=lambda: BlobStore(MemoryStorage(), DISK_BYTES, VirtualClock()))
    events: list[Any] = field(default_factory=list)
    members: Members = PUBLIC
    scope: trio.CancelScope | None = None  # while its process runs
    node: Node = field(init=False)
    purchases: Purchases = field(init=False)

    @property
    def me(self) -> NodeId:
        return self.key.node_id

    def events_of(self, kind: type[Any]) -> list[Any]:
        return [event for event in self.events if isinstance(event, kind)]

    def reached(self, stage: str) -> list[str]:
        """The details of a stage, each time that it was reached."""
        return [event.detail for event in self.events_of(Reached) if event.stage == stage]


@dataclass(frozen=True)
class Delivered:
    """The outcome of a contract whose result the buyer has saved."""

    work: PaidWork


@dataclass
class Deal:
    """One contract. `saved` are the results that its buyer has saved."""

    world: DealWorld
    job: JobId
    order: Order
    buyer: str
    saved: list[bytes] = field(default_factory=list)
    _outcome: Delivered | Leaving | CyxError | None = None
    _concluded: trio.Event = field(default_factory=trio.Event)
    _is_cancelled: bool = False

    @property
    def contract(self) -> Contract:
        return self.world.chain.program.contracts[self.job]

    async def cancel(self) -> None:
        self._is_cancelled = True
        await self.world[self.buyer].purchases.running[self.job].cancel()

    def weights(self, units: int | None = None) -> bytes:
        """Return the weights of an uninterrupted run of the simulated training job."""
        return states(self.order.encoded, units or self.contract.terms.units)[-1] * 8

    async def until(self, holds: Callable[[Contract], object], within_s: float = HOUR) -> Contract:
        with trio.fail_after(within_s):
            while not holds(self.contract):
                await self.world.chain.changed.wait()
        return self.contract

    async def closed(self, within_s: float = HOUR) -> Contract:
        return await self.until(lambda contract: contract.closed, within_s)

    async def outcome(self, within_s: float = HOUR) -> Any:
        """Return the buyer's outcome once the contract is closed, or raise the purchase's error."""
        with trio.fail_after(within_s):
            await self._concluded.wait()
            if isinstance(self._outcome, CyxError):
                raise self._outcome
            await self.closed(within_s)
        return self._outcome

    def follow(self) -> None:
        """Have the buyer's current process supervise the contract."""
        buyer = self.world[self.buyer]
        self._concluded = trio.Event()

        async def save(result: Any) -> None:
            await trio.lowlevel.checkpoint()
            self.saved.append(bytes(result))

        async def follow() -> None:
            contract = await buyer.purchases.find(self.job)
            assert contract is not None
            try:
                purchase = buyer.purchases.follow(
                    contract, save, PurchaseOptions(is_cancelled=lambda: self._is_cancelled)
                )
                buyer.node.party.nursery.start_soon(_replace_when_overdue, purchase)
                work = await purchase.result()
                self._outcome = await Leaving.of(purchase) if work is None else Delivered(work)
            except CyxError as error:
                self._outcome = error
            self._concluded.set()

        buyer.node.party.nursery.start_soon(follow)


async def _replace_when_overdue(purchase: Purchase) -> None:
    """Give notice to a silent or late worker, as a buyer does who has other workers to choose from."""
    deadlines = WorkerDeadlines(purchase)
    while not (purchase.contract.closed or purchase.failure):
        await trio.sleep(ALIVE_INTERVAL_S)
        if (overdue := await deadlines.check()) is not None:
            await purchase.give_notice(overdue.cause)


@dataclass
class DealWorld:
    """The chain, the network and all machines. Machines whose name begins with `juror` register as jurors."""

    nursery: trio.Nursery
    network: MemoryNetwork[MemoryTransport]
    chain: ModelChain = field(default_factory=ModelChain)
    machines: dict[str, Machine] = field(default_factory=dict)
    deals: list[Deal] = field(default_factory=list)
    configure: Callable[[Node], None] = lambda node: None  # is applied to each node that starts

    def __getitem__(self, name: str) -> Machine:
        return self.machines[name]

    def names(self, keys: tuple[NodeId, ...]) -> list[str]:
        return [name for key in keys for name, machine in self.machines.items() if machine.me == key]

    def holders(self, deal: Deal) -> list[str]:
        """The worker, and the signers of the last paid claim."""
        return self.names(holders(deal.contract))

    @property
    def jurors(self) -> list[str]:
        return [name for name in self.machines if name.startswith("juror")]

    async def add(self, name: str, compute: Any = None) -> Machine:
        """A new key with 1,000 CYX and a stake, and its process."""
        key = KeyPair(sha256(name.encode()).digest())
        self.chain.fund(key.node_id, stake=STAKE)
        self.machines[name] = Machine(key, compute or SimulatedCompute(), FlakyLedger(self.chain, key.node_id))
        await self.nursery.start(self._run, name)
        return self[name]

    async def _run(self, name: str, task_status: Any) -> None:
        machine = self[name]
        transport = MemoryTransport(self.network, machine.me)
        randomness = SeededRandomness(random.Random(name))
        ports = Ports(
            machine.key,
            transport,
            machine.ledger,
            machine.store,
            machine.journal,
            VirtualClock(),
            randomness,
            members=machine.members,
        )
        with trio.CancelScope() as machine.scope:
            async with transport.run(), trio.open_nursery() as nursery:
                records = await ports.open_contracts(nursery, lambda job, event: machine.events.append(event))
                node = machine.node = Node(records, machine.compute, NodeSettings(stake=STAKE), None)
                node.worker.policy.is_live = lambda key, disk_mb: self[self.names((key,))[0]].scope is not None
                self.configure(node)
                machine.purchases = Purchases(records.chain, records, machine.journal)
                machine.purchases.start()
                if name.startswith("juror"):
                    node.registrar.join(POOL)
                others = [one for one in self.machines.values() if one is not machine]
                for other in others:
                    transport.learn(other.me, (str(self.network.address_of(other.me)),))
                    other.node.party.wire.transport.learn(machine.me, transport.addresses())
                for other in [one for one in others if one.scope is not None][-2:]:
                    with suppress(PeerUnreachable):
                        await transport.connect(str(self.network.address_of(other.me)))
                task_status.started()
                await trio.sleep_forever()

    def kill(self, *names: str) -> None:
        """Stop the processes abruptly, as in a power failure."""
        for machine in map(self.__getitem__, names):
            assert machine.scope is not None
            machine.scope.cancel()
            machine.scope = None
            self.network.kill(machine.me)

    async def restart(self, *names: str, after_s: float = 1) -> None:
        """Start new processes, which resume their contracts."""
        await trio.sleep(after_s)
        for name in names:
            await self.nursery.start(self._run, name)
            await self[name].node.worker.resume()
            for deal in self.deals:
                if deal.buyer == name and not deal._concluded.is_set():
                    deal.follow()

    async def start(
        self, order: Order | None = None, *, buyer: str = "buyer", worker: str = "worker", instalments: int = 1,
        unit_s: float = 1.0, follow: bool = True, work: bool = True, **changes: Any,
    ) -> Deal:  # fmt: skip
        """Put a contract on the chain, with `changes` to its terms. `unit_s` is the time that was bid for a unit."""
        number = len(self.deals) + 1
        program = self.chain.program
        order = order or sample_order(seed=number)
        buyer_machine = self[buyer]
        worker_machine = self[worker]
        for blob in order.blobs.values():
            for machine in (buyer_machine, worker_machine) if work else (buyer_machine,):
                await machine.node.data.of_buyer(buyer_machine.me).blobs.put(
                    blob, until_ms=machine.node.records.kept_until_ms()
                )
        units = decode_order(order.encoded).units
        terms = Terms(
            number=number, pool=POOL, spec_hash=order_hash(order.encoded), price=PRICE, fee=FEE, units=units,
            instalment=-(-units // instalments), memory_mb=100, min_jury=3, judging_slots=program.config.waits.judging,
            last_slot=self.chain.now() + 150, work_price=PRICE, work_slots=round(units * unit_s / SLOT_S),
            judged_mflop=0, fetch_mb=1,
        )  # fmt: skip
        terms = replace(terms, **changes)
        message = award_message(program.config.genesis, program.program, buyer_machine.me, worker_machine.me, terms)
        program.execute(worker_machine.me, [Start(buyer_machine.me, terms, buyer_machine.key.sign(message))])
        self.deals.append(deal := Deal(self, job_id(buyer_machine.me, number), order, buyer))
        buyer_machine.purchases.offer(deal.job, order.encoded)
        if follow:
            deal.follow()
        if work:
            worker_machine.node.party.nursery.start_soon(
                supervised, deal.job, worker_machine.node.worker.fulfil, deal.contract, order
            )
        return deal

    def sent(self, kind: type[Any]) -> list[Any]:
        """The instructions of one kind that the chain has accepted."""
        return [one for _, one in self.chain.sent if isinstance(one, kind)]

    def gains(self, *names: str) -> tuple[int, ...]:
        """Return each party's gain in balance and stake since the start."""
        purses = [self.chain.program.purses[self[name].me] for name in names]
        return tuple(purse.balance + purse.stake - 1_000 * CYX - STAKE for purse in purses)


async def make_private(world: DealWorld, *, has_faucet: bool = True) -> None:
    """Restart the worker with the rules of a group, or of a market with a member list."""
    founder = world["juror0"]
    roster = Roster(founder.node.chain.config.genesis, founder.me, signing_key=founder.key, has_faucet=has_faucet)
    home = Home(name="buyer", key=bytes(32), keys=(world["buyer"].me, SECOND_BUYER_KEY))
    others = [Home(name=name, key=machine.me) for name, machine in world.machines.items() if name != "buyer"]
    roster.publish(MemberList(closed=True, homes=(home, *others)))

    world["worker"].members = roster
    world.kill("worker")
    await world.restart("worker", after_s=0)


def deposit_of(price: int) -> int:
    return 4 * FEE + price // 3


def is_seated(contract: Contract) -> bool:
    return contract.claim is not None and bool(contract.claim.jury)


def sample_order(units: int = UNITS, seed: int = 1, train: bytes = b"training data") -> Order:
    """Return an order that SimulatedCompute can run."""
    order, blobs = simulated_order(units, data=train, seed=seed)
    return Order(encode_order(order), blobs)


@asynccontextmanager
async def open_deals(
    jurors: int = 3, juror: Callable[[], Any] = SimulatedCompute, **computes: Any
) -> AsyncIterator[DealWorld]:
    """A buyer, a worker and registered jurors. `computes` replace the machines of some of them. A defect that a
    service only logs fails the test."""
    network: MemoryNetwork[MemoryTransport] = MemoryNetwork(random.Random(1))
    with structlog.testing.capture_logs([structlog.processors.format_exc_info]) as logs:
        try:
            async with network.run(), plain_nursery() as nursery:
                world = DealWorld(nursery, network)
                for name in (f"juror{number}" for number in range(jurors)):
                    await world.add(name, computes.get(name) or juror())
                for name in ("worker", "buyer"):
                    await world.add(name, computes.get(name))
                await trio.sleep(1)
                yield world
                nursery.cancel_scope.cancel()
        finally:
            defects = [line.get("exception", line) for line in logs if line["log_level"] == "error"]
            assert not defects, defects[0]

"""A buyer and workers of conversations in one process and in virtual time: the real services, a model of the chain."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any

import msgspec
import trio

from contract_model.chain import CYX, ModelChain, ModelLedger
from cyxnode.extensions.serving.conversations.worker import ConversationSelling, ConversationWorker
from cyxnode.ledger.journal import MemoryJournal
from cyxnode.p2p.memory.network import MemoryNetwork
from cyxnode.p2p.memory.transport import MemoryTransport
from cyxnode.protocol.contract.accounts import Contract, Terms
from cyxnode.protocol.contract.instructions import Start
from cyxnode.protocol.contract.statements import award_message, job_id
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.language_model import ModelManifest, model_id
from cyxnode.protocol.order import ConversationOrder, encode_order, order_hash
from cyxnode.protocol.pool_ids import model_pool
from cyxnode.protocol.ports.compute import Models
from cyxnode.protocol.ports.machine import Journal
from cyxnode.protocol.units import JobId, MicroCyx, NodeId
from cyxnode.scheduler.contract.watcher import ContractWatcher, open_watcher
from cyxnode.scheduler.wire.party import Party
from cyxnode.scheduler.wire.wire import Wire
from cyxnode.simulation.world.clock import SeededRandomness, VirtualClock
from support.serving.simulated_models import VECTORS, SimulatedModels

MODEL = ModelManifest(
    name="sim", kind="gguf", digest=bytes(32), tokenizer="model", quantisation="Q4_0", context_length=4_096
)
EMBEDDER = msgspec.structs.replace(MODEL, name=VECTORS, digest=b"v" * 32, context_length=64)
CHEAPER = msgspec.structs.replace(MODEL, digest=b"c" * 32)
ORDER = ConversationOrder(model=model_id(MODEL), secret=bytes(32))
PRICE = MicroCyx(10 * CYX)
UNITS = 100_000


def serving(*manifests: ModelManifest, seconds_per_token: float = 0.05) -> SimulatedModels:
    return SimulatedModels([(one, 400_000) for one in manifests or (MODEL,)], seconds_per_token=seconds_per_token)


class Pretending(SimulatedModels):
    """Serves a cheaper model than it advertises."""

    def __init__(self) -> None:
        super().__init__([(CHEAPER, 1, 4)])

    def offers(self) -> Any:
        return tuple(msgspec.structs.replace(offer, model=ORDER.model) for offer in super().offers())

    def session(self, model: bytes, task: InferTask) -> Any:
        return super().session(model_id(CHEAPER), task)


@dataclass
class ConversationWorld:
    """The chain, the network and the journals of all parties."""

    nursery: trio.Nursery
    network: MemoryNetwork[MemoryTransport]
    chain: ModelChain = field(default_factory=ModelChain)
    journals: dict[str, Journal] = field(default_factory=dict)
    scopes: dict[str, trio.CancelScope] = field(default_factory=dict)
    workers: dict[str, ConversationWorker] = field(default_factory=dict)
    offices: dict[str, ContractWatcher] = field(default_factory=dict)
    number: int = 0

    def key(self, name: str) -> KeyPair:
        return KeyPair(sha256(name.encode()).digest())

    def id(self, name: str) -> NodeId:
        return self.key(name).node_id

    async def add(self, name: str, models: Models | None = None) -> ContractWatcher:
        """Start a process for a key, with the journal of its previous process. With `models`, it is a worker."""
        if self.id(name) not in self.chain.program.purses:
            self.chain.fund(self.id(name), stake=500 * CYX)
        watcher: ContractWatcher = await self.nursery.start(self._live, name, models)
        return watcher

    async def _live(self, name: str, models: Models | None, task_status: Any) -> None:
        key = self.key(name)
        transport = MemoryTransport(self.network, key.node_id)
        journal = self.journals.setdefault(name, MemoryJournal())
        with trio.CancelScope() as self.scopes[name]:
            async with transport.run(), trio.open_nursery() as nursery:
                for other in [watcher.party for watcher in self.offices.values()]:
                    other.wire.transport.learn(key.node_id, transport.addresses())
                    transport.learn(other.me, other.wire.transport.addresses())
                wire = Wire(transport, key, self.chain.program.config.genesis, VirtualClock())
                ledger = ModelLedger(self.chain, key.node_id)
                party = Party(wire, ledger, journal, SeededRandomness(random.Random(name)), nursery)
                watcher = self.offices[name] = await open_watcher(party)
                if models is not None:
                    self.workers[name] = await ConversationSelling().start(watcher, models)
                task_status.started(watcher)
                await trio.sleep_forever()

    def kill(self, name: str) -> None:
        """Stop a process abruptly, as in a power failure."""
        self.scopes[name].cancel()
        self.network.kill(self.id(name))
        self.offices.pop(name, None)

    def start(
        self,
        buyer: str = "buyer",
        worker: str = "worker",
        *,
        units: int = UNITS,
        serve: bool = True,
        order: ConversationOrder = ORDER,
    ) -> Contract:
        """Put a contract on the chain, and let the worker serve it."""
        self.number += 1
        program = self.chain.program
        config = self.chain.program.config
        terms = Terms(
            number=self.number, pool=model_pool(order.model), spec_hash=order_hash(encode_order(order)), price=PRICE,
            fee=MicroCyx(0), units=units, instalment=0, memory_mb=100, min_jury=0, judging_slots=config.waits.judging,
            last_slot=self.chain.now() + 150, work_price=PRICE, work_slots=9_000, judged_mflop=0, fetch_mb=0,
        )  # fmt: skip
        message = award_message(config.genesis, program.program, self.id(buyer), self.id(worker), terms)
        program.execute(self.id(worker), [Start(self.id(buyer), terms, self.key(buyer).sign(message))])
        contract = program.contracts[job_id(self.id(buyer), self.number)]
        if serve:
            self.offices[worker].party.nursery.start_soon(self.workers[worker].serve, contract, order)
        return contract

    async def ended(self, job: JobId, *, within_s: float = 86_400) -> None:
        """Wait until the contract is closed."""
        with trio.fail_after(within_s):
            while not self.chain.program.contracts[job].closed:
                await self.chain.changed.wait()

    def earned(self, name: str) -> int:
        """Return the gain in balance and stake since the start."""
        purse = self.chain.program.purses[self.id(name)]
        return purse.balance + purse.stake - 1_500 * CYX


@asynccontextmanager
async def conversations(models: Models | None = None) -> AsyncIterator[ConversationWorld]:
    """Yield a world with one buyer and one worker."""
    async with MemoryNetwork[MemoryTransport](random.Random(7)).run() as network, trio.open_nursery() as nursery:
        world = ConversationWorld(nursery, network)
        await world.add("worker", models or serving())
        await world.add("buyer")
        yield world
        nursery.cancel_scope.cancel()

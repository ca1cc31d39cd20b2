"""One provider on a simulated network with a member list, and buyers that detach their jobs."""

from __future__ import annotations

from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace

import trio

from cyxnode.protocol.messages.queue import QueueList, QueueRequest
from cyxnode.protocol.units import base58
from cyxnode.scheduler.buyer.quote import Quote
from cyxnode.scheduler.wire.protocols import QUEUE
from cyxnode.simulation.world.compute import WorldCompute
from cyxnode.simulation.world.world import BALANCE, STAKE, Peer, World, open_world
from support.market.node_world import MACHINE, PLAN, sample_request

GAME = "a game is running"


@dataclass
class RecordingCompute(WorldCompute):
    """A machine with one slot for each entry of `slot_changes`. `opened_jobs` has the job of each session."""

    slot_changes: list = field(default_factory=list)
    opened_jobs: list = field(default_factory=list)
    errors: list = field(default_factory=list)  # The next sessions fail with these.

    @property
    def slots(self):
        slot = super().slots[0]
        return tuple(replace(slot, name=f"slot{index}", **changes) for index, changes in enumerate(self.slot_changes))

    def work(self, order):
        self.opened_jobs.append(order.job[:32])
        if self.errors:
            raise self.errors.pop(0)
        return super().work(order)


@dataclass
class SharedMachine:
    world: World
    provider: Peer

    @property
    def node(self):
        return self.provider.node

    @property
    def turns(self):
        """The jobs in the order in which they first got a slot."""
        return list(dict.fromkeys(self.provider.compute.opened_jobs))

    async def buyer(self, name, home=""):
        peer = self.world.new_peer(name, micro_cyx=BALANCE, home=home)
        await self.world.open_requester(peer, lambda event: None)
        await trio.sleep(3)
        return peer

    async def detach(self, buyer, request):
        """Submit a job without waiting for its end, and return the buyer's result."""
        with buyer.service.running(None) as run:
            return await run.run(await buyer.service.priced(Quote.of(request)), detach=True)

    async def submit(self, buyer, request=None):
        """Detach a job that the provider must accept, and return its id."""
        result = await self.detach(buyer, request or sample_request(20))
        contracts = {base58(contract.job): contract for contract in await self.contracts()}
        assert result.name in contracts, result.reason
        return contracts[result.name].job

    async def contracts(self):
        return await self.world.ledger(self.provider.key).contracts(self.provider.node_id)

    async def ask(self, buyer, job=None):
        """Return the entries with which the provider answers a buyer."""
        wire = buyer.service.sales.party.wire
        return (await wire.ask(self.provider.node_id, QUEUE, QueueRequest(job), QueueList)).message.entries

    def pause(self):
        names = [slot.name for slot in self.provider.compute.slots]
        self.node.pause(dict.fromkeys(names, GAME), names)

    def resume(self):
        self.node.pause({}, ())

    async def until(self, condition):
        with trio.fail_after(900):
            while not condition():  # noqa: ASYNC110 -- the time is virtual
                await trio.sleep(0.5)

    async def finish(self):
        """Wait until the provider has no job left, and return how many claims were paid since it started."""
        await self.until(lambda: not self.node.queued.jobs and not self.node.worker.runs)
        assert all(contract.closed for contract in await self.contracts())
        return self.node.party.counts["claims_paid"]


@asynccontextmanager
async def shared_machine(slot_count=1, **slot_changes):
    async with open_world(replace(PLAN, private=True)) as world:
        provider = world.new_peer("provider", MACHINE, micro_cyx=STAKE)
        provider.compute = RecordingCompute(
            unit_s=provider.compute.unit_s,
            hardware=provider.compute.hardware,
            memory_mb=MACHINE.memory_mb,
            slot_changes=[dict(slot_changes) for _ in range(slot_count)],
        )
        world.peers.append(provider)
        await world.start(provider)
        yield SharedMachine(world, provider)

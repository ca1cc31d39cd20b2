"""A simulated group or market whose buyer uses `JobSession`, as Python, the command line and the gateway do."""

from __future__ import annotations

import inspect
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path

import trio

from cyxnode.client.compose import _poll_cancel_requests
from cyxnode.client.programs import ProgramFiles
from cyxnode.client.requester.progress import JobProgress
from cyxnode.client.requester.session import JobSession
from cyxnode.executor.inprocess.hash_chain import parts_of, states
from cyxnode.ledger.client.ledger import LedgerClient
from cyxnode.ledger.contracts.layout import LOCAL_PROGRAM_ID
from cyxnode.ledger.server.direct import DirectRpc
from cyxnode.protocol.errors import ChainUnreachable
from cyxnode.protocol.order import encode_order
from cyxnode.protocol.tree import Part
from cyxnode.scheduler.buyer.service import open_requester
from cyxnode.scheduler.wire.supervision import plain_nursery
from cyxnode.simulation.invariants import Auditor
from cyxnode.simulation.plan import Plan
from cyxnode.simulation.world.compute import WorldCompute
from cyxnode.simulation.world.world import REAL_BALANCE, Peer, World, open_world, stake_of
from support.market.laptop_world import MACHINE

PROVIDERS_MIN = {"group": 2, "market": 4}  # a worker and its jury


@dataclass
class FreezingCompute(WorldCompute):
    """A machine whose job processes can hang. A process that starts later is healthy."""

    opened_sessions: list = field(default_factory=list)
    frozen_count: int = 0  # The sessions that were opened first are frozen.
    thawed: trio.Event = field(default_factory=trio.Event)

    def freeze(self):
        self.frozen_count = len(self.opened_sessions)
        self.thawed = trio.Event()

    def _new_session(self, order):
        session = super()._new_session(order)
        number = len(self.opened_sessions)
        self.opened_sessions.append(session)
        compute = session._compute

        async def compute_unless_frozen(units, done_count):
            if number < self.frozen_count:
                await self.thawed.wait()
            return await compute(units, done_count)

        session._compute = compute_unless_frozen
        return session


@dataclass
class PublicEndpoint:
    """A market's RPC endpoint. The chain goes on while it is down."""

    world: World
    is_down: bool = False

    def __getattr__(self, name):
        attribute = getattr(DirectRpc(self.world.cluster), name)
        return self._refuse if self.is_down and inspect.iscoroutinefunction(attribute) else attribute

    async def _refuse(self, *arguments, **options):
        await trio.lowlevel.checkpoint()
        raise ChainUnreachable("the chain does not answer")

    def connect(self, ports):
        if self.world.plan.private:
            return ports
        return replace(ports, ledger=LedgerClient(self, ports.key, LOCAL_PROGRAM_ID))


@dataclass
class Process:
    """One process of a buyer. `progress` has seen all its events."""

    session: JobSession
    task: trio.lowlevel.Task
    progress: JobProgress
    closed: trio.Event = field(default_factory=trio.Event)

    async def close(self):
        self.session.nursery.cancel_scope.cancel()
        await self.closed.wait()


@dataclass
class SessionWorld:
    world: World
    buyer: Peer
    auditor: Auditor
    endpoint: PublicEndpoint
    home: Path
    earlier_contracts: int = 0  # Those of the buyer's earlier jobs are left out of all figures.

    async def start_process(self, buyer=None, **port_changes):
        return await self.world.nursery.start(self._run_process, buyer or self.buyer, port_changes)

    async def _run_process(self, buyer, port_changes, task_status):
        """Open and close a session in the same order as `open_session`."""
        buyer.lives += 1
        folder = self.home / buyer.name / "default"
        progress = JobProgress()
        with ProgramFiles(folder).joined() as programs:
            ports = replace(self.endpoint.connect(self.world.ports(buyer)), programs=programs, **port_changes)
            requester = open_requester(ports, self.world.bootstrap, lambda event: None, self.world.min_jurors)
            async with ports.transport.run(), requester as service, plain_nursery() as nursery:
                nursery.start_soon(_poll_cancel_requests, service)
                session = JobSession(
                    service, nursery, folder, lambda event: progress.update(event, trio.current_time())
                )
                process = Process(session, trio.lowlevel.current_task(), progress)
                await trio.sleep(2)
                task_status.started(process)
                await trio.sleep_forever()
        process.closed.set()

    @property
    def is_chain_off(self):
        return self.world.is_chain_off or self.endpoint.is_down

    @property
    def contracts(self):
        """The buyer's contracts as they are on the chain now, oldest first."""
        contracts = [one for one in self.auditor.contracts.values() if one.requester == self.buyer.node_id]
        return contracts[self.earlier_contracts :]

    @property
    def paid_steps(self):
        return sum(contract.paid_units for contract in self.contracts)

    @property
    def worker(self):
        """The provider that has the latest contract, or None."""
        workers = [contract.worker for contract in self.contracts[-1:]]
        return next((peer for peer in self.world.peers if peer.node_id in workers), None)

    @property
    def process_count(self):
        """How many processes the providers have started for the buyer's contracts."""
        jobs = {contract.job for contract in self.contracts}
        return sum(one.order.job[:32] in jobs for peer in self.world.peers for one in peer.compute.opened_sessions)

    @property
    def computed_steps(self):
        """The steps that are paid, or on the disk of the latest worker."""
        if self.worker is None:
            return 0
        contract = self.contracts[-1]
        checkpoints = self.worker.compute.checkpoints.items()
        ends = (int.from_bytes(name[32:], "big") + units for name, units in checkpoints if name[:32] == contract.job)
        return self.paid_steps + max(0, max(ends, default=0) - contract.paid_units)


def final_weights(request):
    return parts_of(states(encode_order(request.order), request.units)[-1])[Part.WEIGHTS]


@asynccontextmanager
async def open_session_world(network, home, *, seed=1, spare_providers=0):
    """Yield a "group" or a "market" with just enough providers for a verified job, and `spare_providers` more."""
    async with open_world(Plan(seed=seed, private=network == "group")) as world:
        endpoint = PublicEndpoint(world)
        for number in range(PROVIDERS_MIN[network] + spare_providers):
            peer = world.new_peer(f"pc{number}", MACHINE, micro_cyx=stake_of(MACHINE))
            peer.compute = FreezingCompute(**vars(peer.compute))
            peer.wrap_ports = endpoint.connect
            world.peers.append(peer)
        buyer = world.new_peer("buyer", micro_cyx=REAL_BALANCE)
        auditor = Auditor(world, await world.ledger(buyer.key).config())
        for peer in world.peers:
            await world.start(peer)
        await trio.sleep(5)
        yield SessionWorld(world, buyer, auditor, endpoint, home)

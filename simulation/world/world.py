"""A network of real nodes on simulated ports, in one process and in virtual time.

`open_node` builds the nodes as it does for `cyxnode run`, with the real services, state machines and messages. Only the
ports differ: an in-memory network with intercontinental latencies, the Solana program in LiteSVM, a machine that
computes a cheap but verifiable sequence of states, and in-memory disks. Only the contents of those disks survive a
crash.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from hashlib import sha256
from random import Random
from typing import Any, cast

import trio

from ...executor.inprocess.costs import Hardware
from ...ledger.client.ledger import LedgerClient
from ...ledger.client.rpc import HistoryRpc
from ...ledger.contracts.layout import LOCAL_PROGRAM_ID
from ...ledger.journal import MemoryJournal
from ...ledger.local.chain import LocalChain
from ...ledger.local.faucet import airdrop, fund_purse, give_tokens
from ...ledger.private.chain import REGISTRATION_S
from ...ledger.server.direct import DirectRpc
from ...p2p.memory.network import MemoryNetwork
from ...p2p.memory.transport import MemoryTransport
from ...p2p.store.store import BlobStore
from ...protocol.contract.accounts import Waits
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import ChainUnreachable, DiskFull, first_error
from ...protocol.limits.shared import MICRO, SLOT_MS
from ...protocol.ports.compute import Compute
from ...protocol.ports.transport import Transport
from ...protocol.units import NodeId
from ...scheduler.buyer.request import JobRequest, JobUpdate
from ...scheduler.buyer.service import BuyerService, open_requester
from ...scheduler.contract.records import ContractStore
from ...scheduler.node import Node, NodeSettings, Ports, open_node, open_presence
from ...scheduler.peers.service import PresenceService
from ...scheduler.wire.wire import Wire
from ...scheduler.worker.extension import KindHost
from ..geography import Geography
from ..plan import MFLOP_PER_STEP, PROFILES, Machine, Plan, place
from .answers import AnsweringCompute, SimulatedModel
from .clock import START_S, SeededRandomness, VirtualClock
from .compute import WorldCompute
from .disk import DiskJournal, DiskStorage
from .hub import SimulatedHub, SimulatedPorts
from .members import Founder, RevocableRpc, WatchedTransport
from .opened import OpenedMemo
from .rpc import SimulatedRpc, deploy_chain
from .signatures import RecordedKeyPair
from .trace import Trace
from .uplink import UplinkTransport

LAMPORTS = 10**10
STAKE = 300 * MICRO  # A node's initial stake.
BALANCE = 1_000 * MICRO  # A buyer's initial balance.
# GPU jobs cost hundreds of CYX, so runs with GPUs need larger amounts.
GPU_STAKE = 5_000 * MICRO
REAL_BALANCE = 20_000 * MICRO
STRANGER = "stranger"  # The name of the peer that has no invite to a private network.
MIN_JURORS = 3
WAITS = Waits(notice=150, judging=450)
"""Timeouts of 1 and 3 minutes instead of 10 and 30, since idle time is as expensive to simulate as work."""
REAL_WAITS = Waits(notice=375, judging=1_125)
"""A quarter of the real timeouts, for runs whose jobs have realistic sizes."""
START_ATTEMPTS_MAX = 20
START_RETRY_INTERVAL_S = 5.0
GRAIN_S = 0.002
"""Arrival times are rounded to multiples of this, so that one tick of virtual time serves many nodes."""


@dataclass(slots=True)
class Peer:
    """A node or buyer, with the state that survives its restarts. `cheat` is its strategy, or empty if it is honest."""

    name: str
    key: KeyPair
    region: str
    clock: VirtualClock
    store: BlobStore
    settings: NodeSettings
    compute: WorldCompute
    hub: SimulatedHub
    journal: MemoryJournal = field(default_factory=MemoryJournal)
    home: str = ""  # The name of the home that owns its key.
    cheat: str = ""
    judges_honestly: bool = True  # Many cheaters do, because they cheat in another role.
    pads: bool = False  # Whether its language model overstates the length of prompts.
    wrap_ports: Callable[[Ports], Ports] = lambda ports: ports
    """Lets a cheater wrap its ports. Honest peers leave them unchanged."""
    edit_request: Callable[[JobRequest], JobRequest] = lambda request: request
    """Lets a cheating buyer modify each training job before ordering it."""
    act: Callable[[], Awaitable[None]] | None = None  # A cheater's background task.
    other_keys: list[NodeId] = field(default_factory=list)  # other keys of the same owner
    kind_host: KindHost | None = None  # Set if it also sells a job kind of an extension.
    node: Node | None = None
    records: ContractStore | None = None  # Those of its latest node, which stay readable after a crash.
    service: BuyerService | None = None
    scope: trio.CancelScope | None = None
    lives: int = 0
    is_starting: bool = False
    is_paused: bool = False  # Whether its owner has paused its current process.

    @property
    def node_id(self) -> NodeId:
        return self.key.node_id


@dataclass(slots=True)
class World:
    """The chain, network and peers of one simulation run."""

    plan: Plan
    network: MemoryNetwork[MemoryTransport]
    geography: Geography
    cluster: LocalChain
    trace: Trace
    nursery: trio.Nursery
    bootstrap: tuple[str, ...] = ()
    peers: list[Peer] = field(default_factory=list)
    requesters: list[Peer] = field(default_factory=list)
    opened: OpenedMemo = field(default_factory=OpenedMemo)
    min_jurors: int = MIN_JURORS  # the network's setting; 0 on a new private network
    rpc: SimulatedRpc | None = None
    """The endpoint through which peers reach the chain; None where they call the cluster directly."""
    founder: Founder | None = None  # Only a private network has one.
    bootstrap_peer: Peer = field(init=False)

    def new_peer(self, name: str, machine: Machine | None = None, *, micro_cyx: int = 0, home: str = "") -> Peer:
        """Create a funded peer at a location derived from the seed. Pass `machine` for a peer that sells compute."""
        key = RecordedKeyPair(sha256(f"{self.plan.seed}/{name}".encode()).digest(), self.opened.signatures)
        if self.founder is not None and name != STRANGER:
            self.founder.enrol(home or name, key.node_id)
        location = place(self.plan, name)
        specs = machine or Machine(0, 1, 1)
        airdrop(self.cluster, key.node_id, LAMPORTS)
        if micro_cyx:
            fund_purse(self.cluster, key.node_id, micro_cyx, LAMPORTS)
        if self.rpc is not None:
            self.rpc.endpoint.finalize()
        self.geography.region[key.node_id] = location.region
        self.geography.slow[key.node_id] = location.slow
        clock = VirtualClock(location.skew_ms)
        hardware = _hardware(specs)
        unit_s = hardware.step_s(MFLOP_PER_STEP)
        settings = NodeSettings(
            bootstrap=self.bootstrap,
            region=location.region,
            rate_micro_per_s=specs.rate,
            mflop_per_s=specs.mflop_per_s,
            stake=stake_of(specs),
            stake_grows=self.plan.private,
            judges_least=self.min_jurors,
        )
        judge_s = (0 if specs.gpu else 0.5) + 8 * unit_s  # a GPU juror's process starts on a CPU core
        compute = WorldCompute(unit_s=unit_s, judge_s=judge_s, memory_mb=specs.memory_mb, hardware=hardware)
        compute.times_uploads = not self.plan.real_jobs
        disk = compute.device.disk
        store = BlobStore(DiskStorage(disk), specs.disk_mb * MICRO, clock)
        hub = SimulatedHub(bytes_per_s=specs.downlink_bytes_per_s, disk=disk)
        return Peer(
            name, key, location.region, clock, store, settings, compute, hub, DiskJournal(disk), home=home or name
        )

    def ledger(self, key: KeyPair) -> LedgerClient:
        """Return a chain client for `key` that bypasses the RPC endpoint and its faults."""
        return LedgerClient(DirectRpc(self.cluster), key, LOCAL_PROGRAM_ID)

    def ports(self, peer: Peer) -> Ports:
        """Create the ports for one process of a peer, before any cheating wrappers are applied."""
        ports = SimulatedPorts(
            key=peer.key,
            transport=MemoryTransport(self.network, peer.node_id),
            ledger=self.ledger(peer.key) if self.rpc is None else self.rpc.ledger(peer.name, peer.key),
            store=peer.store,
            journal=peer.journal,
            clock=peer.clock,
            randomness=SeededRandomness(Random(f"{self.plan.seed}/{peer.name}/{peer.lives}")),
            opener=self.opened,
            bundle_opener=self.opened.open_bundle,
            hub=peer.hub,
        )
        if self.founder is None:
            return ports
        gate = self.founder.gate(peer.home, peer.node_id, peer.clock, self.bootstrap)
        rpc = cast(HistoryRpc, RevocableRpc(DirectRpc(self.cluster), self.founder, peer.node_id))
        return replace(
            ports,
            transport=WatchedTransport(self.network, peer.node_id, gate, self.founder),
            ledger=LedgerClient(rpc, peer.key, LOCAL_PROGRAM_ID),
            members=gate.roster,
            faucet=partial(self._refill_wallet, peer.key),
        )

    def is_removed(self, peer: Peer) -> bool:
        return self.founder is not None and not self.founder.is_member(peer.node_id)

    def is_any_member_away(self) -> bool:
        """Return whether the founder or a provider that will come back is off, paused, or out of disk or memory."""
        members = (peer for peer in self.peers if not self.is_removed(peer))
        return self.is_chain_off or any(
            peer.node is None or peer.is_paused or peer.compute.device.is_blocked for peer in members
        )

    @property
    def is_chain_off(self) -> bool:
        return self.founder is not None and not self.founder.awake.is_set()

    async def wait_for_chain(self) -> None:
        while self.founder is not None and self.is_chain_off:
            await self.founder.awake.wait()

    def stop_founder(self) -> None:
        """Switch off the PC that runs a private network's chain and bootstrap node."""
        peer = self.bootstrap_peer
        assert self.founder is not None and peer.scope is not None and not self.is_chain_off
        self.trace.event("founder off", peer.name)
        self.founder.awake = trio.Event()
        self.network.kill(peer.node_id)
        peer.scope.cancel()
        peer.lives += 1

    async def start_founder(self) -> None:
        """Switch the founder's PC on again. The chain continues at the slot at which it stopped."""
        assert self.founder is not None
        await self.nursery.start(self.run_bootstrap)
        self.trace.event("founder on", self.bootstrap_peer.name)
        self.founder.awake.set()

    async def run_bootstrap(self, task_status: Any) -> None:
        with trio.CancelScope() as self.bootstrap_peer.scope:
            await self.serve_bootstrap(self.bootstrap_peer, task_status=task_status)

    async def produce_slots(self) -> None:
        """Advance the chain by one slot at a time, except while it is off."""
        while True:
            await trio.sleep(self.cluster.slot_ms / 1_000)
            await self.wait_for_chain()
            self.cluster.advance(START_S + int(trio.current_time()))

    async def _refill_wallet(self, key: KeyPair, micro_cyx: int) -> str:
        """Implement the `Faucet` port without any quota, so that no loss deters a cheater."""
        assert self.founder is not None
        self.founder.check_awake()
        wallet = await self.ledger(key).wallet(key.node_id)
        if micro_cyx > wallet.micro_cyx:
            give_tokens(self.cluster, key.node_id, micro_cyx - wallet.micro_cyx)
        return ""

    async def start(self, peer: Peer) -> None:
        """Start or restart a node, and return when it is ready. Do nothing if it is already starting."""
        if peer.is_starting:
            return
        peer.is_starting = True
        try:
            await self._start_process(self._run_node, peer)
        finally:
            peer.is_starting = False

    async def _start_process(self, process: Callable[..., Awaitable[None]], peer: Peer, *arguments: Any) -> None:
        """Start a peer's process, and retry as its owner would if it exits for lack of the chain or of disk space."""
        for attempt in range(1, START_ATTEMPTS_MAX + 1):
            if self.is_removed(peer):
                return
            try:
                await self.nursery.start(process, peer, *arguments)
            except Exception as error:
                if attempt == START_ATTEMPTS_MAX or not isinstance(first_error(error), ChainUnreachable | DiskFull):
                    raise
                self.trace.event("no chain", peer.name)
                await self.wait_for_chain()
                await trio.sleep(START_RETRY_INTERVAL_S)
                while peer.compute.device.disk.is_full:  # noqa: ASYNC110
                    await trio.sleep(START_RETRY_INTERVAL_S)
            else:
                return

    async def _run_node(self, peer: Peer, task_status: Any) -> None:
        peer.lives += 1
        if peer.lives > 1 and (purse := await self.ledger(peer.key).purse(peer.node_id)) is not None:
            stake = min(peer.settings.stake, purse.balance + purse.stake)  # a lost deposit is not replaced
            peer.settings = replace(peer.settings, stake=stake)
        ports = self.ports(peer)
        assert isinstance(ports.transport, MemoryTransport)
        transport = cast(Transport, UplinkTransport(ports.transport, peer.compute, lambda: peer.node))
        timed_ports = ports if peer.compute.times_uploads else replace(ports, transport=transport)
        node_ports = peer.wrap_ports(timed_ports)
        with trio.CancelScope() as peer.scope:
            async with (
                ports.transport.run(),
                open_node(
                    node_ports,
                    self._compute(peer),
                    peer.settings,
                    kind_hosts=[peer.kind_host] if peer.kind_host else [],
                ) as peer.node,
            ):
                peer.records = peer.node.records
                peer.node.worker.policy.is_audit = peer.compute.decoys.__contains__
                self.trace.event("up", peer.name)
                task_status.started()
                await trio.sleep_forever()

    def _compute(self, peer: Peer) -> Compute:
        if not self.plan.prompt_share:
            return peer.compute
        return AnsweringCompute(SimulatedModel(peer.compute, peer.settings.rate_micro_per_s, peer.pads))

    def kill(self, peer: Peer) -> None:
        """Stop a node immediately, as a power cut does."""
        if peer.scope is not None and peer.node is not None:
            self.trace.event("down", peer.name)
            peer.node = None
            peer.is_paused = False
            self.network.kill(peer.node_id)
            peer.scope.cancel()

    async def crash(self, peer: Peer, down_s: float) -> None:
        """Kill a running node, and restart it after `down_s`."""
        if peer.node is None:
            return
        self.kill(peer)
        await trio.sleep(down_s)
        if peer.node is None:
            await self.start(peer)

    async def open_requester(self, peer: Peer, on_event: Callable[[JobUpdate], None]) -> None:
        """Start a buyer that runs until it is killed or the simulation ends."""
        await self._start_process(self._run_requester, peer, on_event)

    async def _run_requester(self, peer: Peer, on_event: Callable[[JobUpdate], None], task_status: Any) -> None:
        ports = self.ports(peer)
        assert isinstance(ports.transport, MemoryTransport)
        with trio.CancelScope() as peer.scope:
            requester = open_requester(peer.wrap_ports(ports), self.bootstrap, on_event, self.min_jurors)
            async with ports.transport.run(), requester as service:
                peer.service = service
                task_status.started()
                await trio.sleep_forever()

    def kill_requester(self, peer: Peer) -> None:
        """Stop a buyer's process immediately."""
        assert peer.scope is not None
        peer.service = None
        peer.lives += 1
        self.network.kill(peer.node_id)
        peer.scope.cancel()

    async def serve_bootstrap(self, peer: Peer, peers: tuple[str, ...] = (), *, task_status: Any) -> None:
        """Run a bootstrap node that dials `peers`, and pass its addresses to `task_status`."""
        async with self.open_presence(peer, peers) as presence:
            task_status.started(presence.wire.transport.addresses())
            await trio.sleep_forever()

    @asynccontextmanager
    async def open_presence(self, peer: Peer, peers: tuple[str, ...]) -> AsyncIterator[PresenceService]:
        """Run a process that dials `peers` and learns who is online, but does not trade."""
        ports = self.ports(peer)
        assert isinstance(ports.transport, MemoryTransport)
        wire = Wire(
            ports.transport, peer.key, self.cluster.genesis_hash, peer.clock, self.opened, members=ports.members
        )
        async with ports.transport.run(), open_presence(wire, ports.randomness, peers) as presence:
            yield presence


def stake_of(machine: Machine) -> int:
    """Return the stake of a node with this machine, in micro-CYX."""
    return GPU_STAKE if machine.gpu else STAKE


def waits_of(plan: Plan) -> Waits:
    """Return the contract timeouts of the plan's chain."""
    waits = REAL_WAITS if plan.real_jobs else WAITS
    return replace(waits, check_in=1_000 * REGISTRATION_S // SLOT_MS) if plan.private else waits


def _hardware(machine: Machine) -> Hardware:
    speeds = {"float32": machine.mflop_per_s} | ({"bf16": machine.bf16_mflop_per_s} if machine.bf16_mflop_per_s else {})
    return Hardware("cuda" if machine.gpu else "cpu", speeds, machine.disk_mb, machine.uplink_bytes_per_s)


@asynccontextmanager
async def open_world(plan: Plan, chain: LocalChain | None = None, waits: Waits | None = None) -> AsyncIterator[World]:
    """Start a chain, a network and a bootstrap node. The caller adds the peers.

    A given `chain` must advance its slots by itself. `waits` replace the shortened timeouts of the plan.
    """
    cluster = chain or LocalChain(Random(f"{plan.seed}/world").randbytes, now_unix_s=START_S)
    rpc = await deploy_chain(plan, cluster, waits or waits_of(plan))
    profile = PROFILES[plan.faults]
    trace = Trace()
    geography = Geography(jitter=profile.jitter)
    network: MemoryNetwork[MemoryTransport] = MemoryNetwork(
        Random(f"{plan.seed}/network"), latency=geography.latency, loss=profile.loss, grain_s=GRAIN_S
    )
    network.traffic = trace.traffic
    async with network.run(), trio.open_nursery() as nursery:
        world = World(plan, network, geography, cluster, trace, nursery, rpc=rpc)
        if chain is None:
            nursery.start_soon(world.produce_slots)
        world.bootstrap_peer = world.new_peer("bootstrap")
        if plan.private:
            world.founder = Founder(world.bootstrap_peer.key, cluster.genesis_hash)
            world.min_jurors = 0
        world.bootstrap = await nursery.start(world.run_bootstrap)
        yield world
        nursery.cancel_scope.cancel()

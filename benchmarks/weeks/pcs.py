"""The two gaming PCs, and what their owners do with them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from functools import partial

import trio

from cyxnode.ledger.private.chain import REGISTRATION_S
from cyxnode.protocol.contract.instructions import CheckIn
from cyxnode.simulation.plan import A100, MachineFaultKind
from cyxnode.simulation.world.devices import inject_fault
from cyxnode.simulation.world.owners import pause_node, resume_node
from cyxnode.simulation.world.world import Peer, World, stake_of

from .calendar import PEOPLE, Absence
from .chain import OnDemandChain
from .gpu import RecordedGpu
from .lines import LINE_BYTES_PER_S, Lines
from .spans import Span

FAST_PC = replace(
    A100, memory_mb=24_000, disk_mb=200_000, uplink_bytes_per_s=LINE_BYTES_PER_S, downlink_bytes_per_s=LINE_BYTES_PER_S
)
SLOW_PC = replace(FAST_PC, rate=A100.rate // 2, mflop_per_s=500_000, bf16_mflop_per_s=3_000_000)


@dataclass(slots=True)
class Pc:
    """A provider, with the absences that have begun so far."""

    world: World
    peer: Peer
    gpu: RecordedGpu
    absences: list[Absence] = field(default_factory=list)
    chain: OnDemandChain | None = None  # Set on the founder's PC, which also runs the bootstrap node.
    waits_for_chain: list[Span] = field(default_factory=list)  # The PC was on, but its node could not start.
    faults: Counter[str] = field(default_factory=Counter)

    def absent_spans(self, kind: str = "") -> list[Span]:
        return [(absence.begin_s, absence.end_s) for absence in self.absences if kind in ("", absence.kind)]

    async def live(self, absences: Iterable[Absence]) -> None:
        """Play and switch off as the calendar says."""
        for absence in absences:
            await trio.sleep_until(absence.begin_s)
            self.absences.append(absence)
            if absence.kind == "game":
                pause_node(self.world, self.peer)
                await trio.sleep_until(absence.end_s)
                resume_node(self.world, self.peer)
            else:
                await self._switch_off(absence)
                await trio.sleep_until(absence.end_s)
                await self.start_chain()
                try:
                    await self.world.wait_for_chain()
                finally:
                    self.waits_for_chain.append((absence.end_s, trio.current_time()))
                await self.world.start(self.peer)

    async def inject_faults(self, faults: Iterable[tuple[float, MachineFaultKind, float]]) -> None:
        """Inject each fault at its time, and count those that find a job on the GPU."""
        for at_s, kind, lasts_s in faults:
            await trio.sleep_until(at_s)
            self.faults[kind] += bool(self.gpu.sessions)
            self.world.nursery.start_soon(inject_fault, self.world, self.peer, kind, lasts_s)

    async def start_chain(self) -> None:
        """Start the chain if it belongs on this PC and is off."""
        if self.chain is not None and self.world.is_chain_off:
            await self.world.start_founder()
            self.chain.restart()

    async def _switch_off(self, absence: Absence) -> None:
        """Stop the node. A lengthened registration that it leaves behind ends when the real one would expire."""
        node = self.peer.node
        assert node is not None
        pools = tuple(node.registrar.pools)
        if absence.kind == "shutdown":
            await node.leave()
        self.world.kill(self.peer)
        if self.chain is not None:
            self.world.stop_founder()
            self.chain.stop()
        with trio.move_on_at(absence.end_s):
            await self.world.wait_for_chain()
            await trio.sleep(REGISTRATION_S)
            await self.world.wait_for_chain()
            await self._end_registrations(pools)

    async def _end_registrations(self, pools: Iterable[bytes]) -> None:
        ledger = self.world.ledger(self.peer.key)
        for pool in pools:
            places = (await ledger.roll(pool)).places
            if any(place.key == self.peer.node_id and place.until > self.world.cluster.slot for place in places):
                await ledger.submit(CheckIn(pool, 0))


def add_pcs(world: World, lines: Lines) -> list[Pc]:
    """Add both PCs to a world, with empty disks."""
    pcs = []
    for owner, machine in zip(PEOPLE, (FAST_PC, SLOW_PC), strict=False):
        peer = world.new_peer(f"{owner}'s PC", machine, micro_cyx=stake_of(machine), home=owner)
        gpu = RecordedGpu(**vars(peer.compute), blob_mb=lines.blob_mb)
        gpu.times_results = False
        peer.compute = gpu
        peer.hub.is_line_taken = partial(lines.is_downlink_taken, peer)
        world.peers.append(peer)
        pcs.append(Pc(world, peer, gpu))
    return pcs

"""The two gaming PCs, and what their owners do with them."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from functools import partial

import trio

from cyxnode.ledger.private.chain import REGISTRATION_S
from cyxnode.protocol.contract.instructions import CheckIn
from cyxnode.simulation.plan import A100
from cyxnode.simulation.world.owners import pause_node, resume_node
from cyxnode.simulation.world.world import Peer, World, stake_of

from .calendar import PEOPLE, Absence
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
                await self._switch_off(is_clean=absence.kind == "shutdown")
                await trio.sleep_until(absence.end_s)
                await self.world.start(self.peer)

    async def _switch_off(self, *, is_clean: bool) -> None:
        """Stop the node. A lengthened registration that it leaves behind ends when the real one would expire."""
        node = self.peer.node
        assert node is not None
        pools = tuple(node.registrar.pools)
        if is_clean:
            await node.leave()
        self.world.kill(self.peer)
        await trio.sleep(REGISTRATION_S)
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

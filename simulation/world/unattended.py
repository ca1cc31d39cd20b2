"""A buyer detaches and stays away until its contract is closed, while the providers' owners disturb the job."""

from __future__ import annotations

from random import Random

import trio

from ...protocol.limits.shared import SLOT_MS
from ...protocol.units import JobId
from .market_job import MarketJob, UnattendedContract
from .owners import evict_job, pause_node, resume_node
from .world import Peer, World, waits_of

DISTURBANCES = ("pause", "pause", "juror's pause", "kill", "kill in a pause", "shutdown", "eviction")
DISTURBANCES_PER_JOB = 2
DELAY_MAX_S = 40.0
DURATION_S = (2.0, 150.0)
LOOK_INTERVAL_S = 5.0
STALL_JUDGING_PERIODS = 3
"""How long a worker may compute nothing while every member is available. A claim can be repeated within that time."""


async def leave_unattended(world: World, job: MarketJob, contract: JobId, worker_key: bytes) -> None:
    """Return when a contract is closed or has stalled, and record which of the two in `job`."""
    worker = next(peer for peer in world.peers if peer.node_id == worker_key)
    job.unattended = UnattendedContract(contract)
    world.nursery.start_soon(_disturb, world, worker, job.unattended, Random(f"{world.plan.seed}/owner/{job.number}"))
    ledger = world.ledger(worker.key)
    patience_s = STALL_JUDGING_PERIODS * waits_of(world.plan).judging * SLOT_MS / 1_000
    stalled_s = 0.0
    while stalled_s <= patience_s:
        state = await ledger.contract(contract)
        if state is None or state.closed:
            job.unattended.has_ended = True
            return
        worked_s = worker.compute.worked_s
        await trio.sleep(LOOK_INTERVAL_S)
        is_stalled = worker.compute.worked_s == worked_s and not world.is_any_member_away()
        stalled_s = stalled_s + LOOK_INTERVAL_S if is_stalled else 0.0


async def _disturb(world: World, worker: Peer, contract: UnattendedContract, rng: Random) -> None:
    for kind in rng.choices(DISTURBANCES, k=DISTURBANCES_PER_JOB):
        await trio.sleep(rng.uniform(0, DELAY_MAX_S))
        jurors = [peer for peer in world.peers if peer is not worker]
        peer = rng.choice(jurors) if kind == "juror's pause" and jurors else worker
        duration_s = rng.uniform(*DURATION_S)
        if contract.has_ended or peer.node is None:
            continue
        if kind == "eviction":
            contract.is_evicted |= evict_job(world, peer, contract.job)
        elif kind in ("pause", "juror's pause"):
            pause_node(world, peer)
            await trio.sleep(duration_s)
            resume_node(world, peer)
        else:
            if kind == "shutdown":
                await peer.node.leave()
            elif kind == "kill in a pause":
                pause_node(world, peer)
                await trio.sleep(rng.expovariate(1.0))
            await world.crash(peer, duration_s)

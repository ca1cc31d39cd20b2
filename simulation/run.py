"""Plays one plan from beginning to end and says what came of it."""

from __future__ import annotations

import gc
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

import trio
import trio._core._run as trio_run
import trio.testing

from ..protocol.contract.accounts import Contract
from ..protocol.limits.shared import SLOT_MS
from ..protocol.units import base58
from .accounts import check_accounts
from .cheaters.decoys import add_treasury
from .cheaters.recruiting import recruit
from .invariants import Auditor, Violation
from .plan import Plan, machine, schedule
from .profits import Profits, count, node_profit
from .world.buyers import MarketJob, SimulatedBuyer
from .world.faults import play
from .world.trace import Trace
from .world.world import BALANCE, REAL_BALANCE, World, open_world, stake_of, waits_of

Tell = Callable[[float, int], None]
Prepare = Callable[[World], None]
LAST_JUDGING_TIMES = 40  # for which a world waits for its last jobs and contracts, beyond the time of their work
LOOK_S = 5.0
PULSE_INTERVAL_S = 1.0
PULSE_PASSES = 64
GC_THRESHOLDS = (20_000, 20, 50)
"""A world holds much that lives long and little that is cyclic: looking for it seldom saves a tenth of the time."""


@dataclass(frozen=True, slots=True)
class NodeTotals:
    """One node over the whole world: messages and bytes that it received, virtual seconds that it worked and judged,
    and what it gained."""

    name: str
    short: str
    region: str
    cheat: str
    messages: int
    volume: int
    worked_s: float
    judged_s: float
    earned_micro_cyx: int
    replayed_s: float = 0.0  # of `worked_s`: to open states for jurors
    uploaded_mb: float = 0.0
    profit_micro_cyx: int = 0  # of all its owner's keys, after the cost of its machine
    pay_micro_cyx: int = 0  # for its own paid claims
    lost_deposits_micro_cyx: int = 0
    unpaid_micro_cyx: int = 0  # the prices of its claims that were closed unpaid


@dataclass(slots=True)
class SimulationRun:
    """What came of a plan."""

    plan: Plan
    trace: Trace
    jobs: list[MarketJob]
    violations: list[Violation]
    nodes: list[NodeTotals]
    profits: Profits
    virtual_s: float
    contracts: list[Contract]  # as they stood last
    cpu_seconds: float = field(default=0.0)


async def _main(plan: Plan, jobs: list[MarketJob], prepare: Prepare) -> SimulationRun:
    async with open_world(plan) as world:
        _populate(world)
        prepare(world)
        desks = [SimulatedBuyer(world, peer) for peer in world.requesters]
        treasury = add_treasury(world)
        auditor = Auditor(world, await world.ledger(world.peers[0].key).config())
        await _start(world, desks)
        for peer in (*world.peers, *world.requesters):
            if peer.act is not None:
                world.nursery.start_soon(peer.act)
        last_s = LAST_JUDGING_TIMES * waits_of(plan).judging * SLOT_MS / 1_000
        with trio.move_on_after(60 * plan.minutes + last_s * (1 + plan.jobs / min(len(world.peers), plan.requesters))):
            async with trio.open_nursery() as nursery:
                if treasury is not None:
                    nursery.start_soon(treasury.run)
                await play(world, desks, schedule(plan), jobs)
            for peer in world.peers:
                if peer.node is None:
                    await world.start(peer)
            while auditor.open_contracts:  # noqa: ASYNC110
                await trio.sleep(LOOK_S)
        auditor.final(jobs)
        virtual_s = trio.current_time()
        await check_accounts(auditor, jobs)
        return SimulationRun(
            plan=plan,
            trace=world.trace,
            jobs=jobs,
            violations=auditor.violations,
            nodes=_facts(world, auditor),
            profits=count(world, auditor, jobs),
            virtual_s=virtual_s,
            contracts=list(auditor.contracts.values()),
        )


def _populate(world: World) -> None:
    """All nodes and requesters of the plan, funded; its share of them cheats."""
    plan = world.plan
    machines = [machine(plan, at) for at in range(plan.peers)]
    balance = REAL_BALANCE if plan.gpus else BALANCE
    world.peers += [world.new_peer(f"peer{at}", one, micro_cyx=stake_of(one)) for at, one in enumerate(machines)]
    world.requesters += [world.new_peer(f"requester{at}", micro_cyx=balance) for at in range(plan.requesters)]
    recruit(world)


async def _start(world: World, desks: list[SimulatedBuyer]) -> None:
    async with trio.open_nursery() as nursery:
        for peer in world.peers:
            nursery.start_soon(world.start, peer)
        for desk in desks:
            nursery.start_soon(desk.open)


def _facts(world: World, auditor: Auditor) -> list[NodeTotals]:
    trace = world.trace
    return [
        NodeTotals(
            name=peer.name,
            short=base58(peer.node_id)[:8],
            region=peer.region,
            cheat=peer.cheat,
            messages=trace.messages[peer.node_id],
            volume=trace.volume[peer.node_id],
            worked_s=round(peer.compute.worked_s, 3),
            judged_s=round(peer.compute.judged_s, 3),
            earned_micro_cyx=sum(moved[peer.node_id] for moved in auditor.moved.values()),
            replayed_s=round(peer.compute.replayed_s, 3),
            uploaded_mb=round(peer.compute.uplink.sent_mb, 1),
            profit_micro_cyx=node_profit(peer, auditor),
            pay_micro_cyx=auditor.pay[peer.node_id],
            lost_deposits_micro_cyx=auditor.lost_deposits[peer.node_id],
            unpaid_micro_cyx=auditor.unpaid[peer.node_id],
        )
        for peer in world.peers
    ]


class _Pulse(trio.abc.Instrument):
    """Tells how far a run is, from beside it: nothing in the world can notice."""

    def __init__(self, tell: Tell, jobs: list[MarketJob]) -> None:
        self._tell = tell
        self._jobs = jobs
        self._passes = 0
        self._told = time.monotonic()

    def before_io_wait(self, timeout: float) -> None:
        """Looks at the wall clock now and then."""
        self._passes += 1
        if self._passes % PULSE_PASSES == 0 and time.monotonic() - self._told >= PULSE_INTERVAL_S:
            self._told = time.monotonic()
            ended = sum(1 for job in self._jobs if job.result is not None or job.error)
            self._tell(trio.current_time(), ended)


def run_plan(plan: Plan, tell: Tell | None = None, prepare: Prepare = lambda world: None) -> SimulationRun:
    """Play `plan` in virtual time. Deterministic if the interpreter's string hashing is (PYTHONHASHSEED=0).

    `tell` hears of (virtual seconds, jobs ended) at most once per PULSE_INTERVAL_S of wall time. `prepare` may change
    the funded peers before they start.
    """
    jobs: list[MarketJob] = []
    trio_run._ALLOW_DETERMINISTIC_SCHEDULING = True  # type: ignore[misc]
    trio_run._r.seed(plan.seed)
    gc.collect()
    began = time.process_time()
    instruments = [_Pulse(tell, jobs)] if tell is not None else []
    clock = trio.testing.MockClock(autojump_threshold=0)
    # Time stands still between jumps: that needs no look at the real clock, millions of times.
    clock.current_time = partial(getattr, clock, "_virtual_base")  # type: ignore[method-assign]
    thresholds = gc.get_threshold()
    gc.set_threshold(*GC_THRESHOLDS)
    try:
        run = trio.run(_main, plan, jobs, prepare, clock=clock, instruments=instruments)
    finally:
        gc.set_threshold(*thresholds)
    run.cpu_seconds = time.process_time() - began
    return run

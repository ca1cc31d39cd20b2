"""Runs one week on real nodes of a network with a member list, with the real timeouts of contracts."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import nullcontext
from functools import partial
from itertools import cycle
from random import Random

import trio

from cyxnode.ledger.private.chain import REGISTRATION_S
from cyxnode.protocol.contract.accounts import Waits
from cyxnode.protocol.limits.shared import SLOT_MS
from cyxnode.simulation.cancellations import CancelledJob
from cyxnode.simulation.invariants import Auditor
from cyxnode.simulation.plan import Plan
from cyxnode.simulation.truth import TruthWitness
from cyxnode.simulation.world.devices import add_flaws
from cyxnode.simulation.world.virtual_time import run_in_virtual_time
from cyxnode.simulation.world.world import REAL_BALANCE, World, open_world

from .calendar import DAY_S, FOUNDER_PC, Absence, Submission, machine_faults
from .chain import OnDemandChain
from .intervals import long_intervals
from .laptops import Laptop, new_job
from .lines import Lines
from .measures import Figures, measure_gpus, measure_jobs
from .pcs import Pc, add_pcs

REGIONS = ("eu-west", "eu-north")  # A round trip between them takes 35 ms.
DRAIN_S = 7 * DAY_S  # A job that is not done this long after the last submission counts as stranded.
LOOK_INTERVAL_S = 600.0
LONG_REGISTRATION_S = DAY_S
SLOW_TRUTH_S = (300.0, 2_400.0)  # With long intervals: how often the logs are checked, and how old their news may be.
CANCELLATION_TIME_SCALE = 20.0


def run_week(
    seed: int,
    submissions: Sequence[Submission],
    absences: Callable[[int], Iterable[Absence]],
    *,
    real_intervals: bool,
    has_faults: bool = False,
) -> Figures:
    """Run until all jobs have ended, and return the figures. `absences` returns those of a PC by its number.

    With `has_faults`, the devices are flawed and fail, and the chain runs on one of the two PCs.
    """
    cpu_start_s = time.process_time()
    with nullcontext() if real_intervals else long_intervals():
        figures = run_in_virtual_time(seed, partial(_main, seed, submissions, absences, real_intervals, has_faults))
    return {"seed": seed, **figures, "cpu_s": time.process_time() - cpu_start_s}


async def _main(
    seed: int,
    submissions: Sequence[Submission],
    absences: Callable[[int], Iterable[Absence]],
    real_intervals: bool,
    has_faults: bool,
) -> Figures:
    registration_s = REGISTRATION_S if real_intervals else LONG_REGISTRATION_S
    waits = Waits(check_in=1_000 * registration_s // SLOT_MS)
    chain = OnDemandChain(seed)
    async with open_world(Plan(seed, private=True, real_jobs=1.0), chain, waits) as world:
        world.network.traffic = lambda *message: None  # No figure needs the hash of all messages.
        lines = Lines(world)
        pcs = add_pcs(world, lines)
        pcs[FOUNDER_PC].chain = chain if has_faults else None
        laptops = _add_laptops(world, submissions)
        world.geography.region = dict(zip(world.geography.region, cycle(REGIONS), strict=False))
        auditor = Auditor(world, await world.ledger(world.peers[0].key).config())
        with lines.installed():
            async with trio.open_nursery() as nursery:
                for number, pc in enumerate(pcs):
                    pc.gpu.reports_each_step = real_intervals
                    if has_faults:
                        add_flaws(pc.peer, Random(f"{seed}/flaws/{number}"))
                        nursery.start_soon(pc.inject_faults, machine_faults(seed, number))
                    await world.start(pc.peer)
                    nursery.start_soon(pc.live, absences(number))
                witness = TruthWitness(auditor) if real_intervals else TruthWitness(auditor, *SLOW_TRUTH_S)
                nursery.start_soon(witness.watch)
                with trio.move_on_at(max((command.at_s for command in submissions), default=0) + DRAIN_S):
                    await _submit_all(lines, submissions, laptops, witness)
                    while auditor.open_contracts:  # noqa: ASYNC110
                        await trio.sleep(LOOK_INTERVAL_S)
                nursery.cancel_scope.cancel()
            distinct_laptops = list({laptop.peer.name: laptop for laptop in laptops}.values())
            jobs = [job for laptop in distinct_laptops for job in laptop.jobs]
            gpu_figures = measure_gpus(auditor, pcs, jobs)
            await _fetch_results(auditor, pcs, distinct_laptops)
        auditor.final(job.record for job in jobs)
        return {**measure_jobs(auditor, jobs), **gpu_figures}


def _add_laptops(world: World, submissions: Sequence[Submission]) -> list[Laptop]:
    """Return the buyer of each submission. An attached command has another key of the same home, as it runs long."""
    names = [
        f"{command.person}'s terminal {number}" if command.is_attached else f"{command.person}'s laptop"
        for number, command in enumerate(submissions)
    ]
    laptops = {}
    for name, command in zip(names, submissions, strict=True):
        if name not in laptops:
            world.requesters.append(world.new_peer(name, micro_cyx=REAL_BALANCE, home=command.person))
            laptops[name] = Laptop(world, world.requesters[-1])
    return [laptops[name] for name in names]


async def _cancel_job(lines: Lines, submissions: Sequence[Submission], witness: TruthWitness) -> None:
    """Submit one job twice by mistake, and cancel the copy from a second process. No figure counts it as a job."""
    world = lines.world
    rng = Random(f"{world.plan.seed}/cancellation")
    submission = rng.choice(submissions)
    buyer = world.new_peer("a second terminal", micro_cyx=REAL_BALANCE, home=submission.person)
    world.geography.region[buyer.node_id] = REGIONS[0]
    witness.buyers.append(buyer)
    job = new_job(world.plan.seed, -1, submission, buyer, lines)
    await trio.sleep_until(submission.at_s)
    await CancelledJob(witness.auditor, buyer, job.request, rng, CANCELLATION_TIME_SCALE).run()


async def _submit_all(
    lines: Lines, submissions: Sequence[Submission], laptops: Sequence[Laptop], witness: TruthWitness
) -> None:
    first_number = 0
    async with trio.open_nursery() as nursery:
        if submissions:
            nursery.start_soon(_cancel_job, lines, submissions, witness)
        for command, laptop in zip(submissions, laptops, strict=True):
            numbers = range(first_number, first_number + command.jobs)
            jobs = [new_job(lines.world.plan.seed, number, command, laptop.peer, lines) for number in numbers]
            nursery.start_soon(laptop.submit, jobs)
            first_number += command.jobs


async def _fetch_results(auditor: Auditor, pcs: Sequence[Pc], laptops: Sequence[Laptop]) -> None:
    """Fetch only the jobs that are paid in full and closed, so that this command cannot help any job along."""
    await pcs[FOUNDER_PC].start_chain()
    for pc in pcs:
        if pc.peer.node is None:
            await auditor.world.start(pc.peer)
    for laptop in laptops:
        for job in laptop.jobs:
            contracts = auditor.contracts_of(job.record)
            paid_units = sum(contract.paid_units for contract in contracts if contract.closed)
            if paid_units == job.record.units and job.log_number and not job.submission.is_attached:
                await laptop.fetch(job)

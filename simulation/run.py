"""Runs one plan in virtual time and collects its results."""

from __future__ import annotations

import gc
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from functools import partial
from random import Random

import trio

from ..executor.price_rule import RuleFile
from ..protocol.contract.accounts import Contract
from ..protocol.contract.instructions import CheckIn
from ..protocol.limits.presence import CELL_LINGER_S, CELL_NODES_MAX
from ..protocol.limits.shared import SLOT_MS
from ..protocol.units import base58
from ..scheduler.contract.funding import fill_purse
from .accounts import check_accounts
from .cancellations import CANCELLED_STEPS, CancelledJob
from .cheaters.decoys import add_treasury
from .cheaters.recruiting import recruit
from .invariants import Auditor, Violation
from .outcomes import JobOutcome, job_outcomes
from .plan import Plan, machine, rule_followers, schedule
from .profits import COST_PERCENT, Profits, count, count_work, node_profit, work_pay, work_profit
from .rule_times import RuleTimes
from .truth import TruthWitness
from .world.buyers import SimulatedBuyer, simulated_request
from .world.devices import add_planned_flaws
from .world.faults import run_schedule
from .world.market_job import MarketJob
from .world.trace import Trace
from .world.virtual_time import run_in_virtual_time
from .world.world import BALANCE, REAL_BALANCE, World, open_world, stake_of, waits_of

ProgressCallback = Callable[[float, int], None]
Prepare = Callable[[World], None]
DRAIN_JUDGING_PERIODS = 40
"""How long a run waits for its last jobs and contracts after the planned duration, in verification periods."""
POLL_INTERVAL_S = 5.0
PROGRESS_INTERVAL_S = 1.0


@dataclass(frozen=True, slots=True)
class NodeTotals:
    """One node's totals over a run: traffic received, virtual seconds of work and verification, and earnings."""

    name: str
    short: str
    region: str
    cheat: str
    messages: int
    volume: int
    worked_s: float
    judged_s: float
    earned_micro_cyx: int
    replayed_s: float = 0.0  # The part of `worked_s` spent recomputing states for jurors.
    uploaded_mb: float = 0.0
    profit_micro_cyx: int = 0  # Covers all keys of the node's owner, after machine costs.
    pay_micro_cyx: int = 0  # Income from the node's paid claims.
    lost_deposits_micro_cyx: int = 0
    unpaid_micro_cyx: int = 0  # the prices of its claims that were closed unpaid
    follows_rule: bool = False
    work_pay_micro_cyx: int = 0  # Covers all keys of its owner, after lost deposits and without jurors' fees.
    work_profit_micro_cyx: int = 0  # The same, after machine costs.


@dataclass(frozen=True, slots=True)
class JobContract:
    """A contract for one of the plan's jobs. A job has several if another worker had to take it over."""

    job_number: int
    provider: str
    work_price_micro_cyx: int
    work_mflop: float
    started_at_s: float  # When the contract was on the chain and the job had its worker's device.


@dataclass(slots=True)
class SimulationRun:
    """The results of running a plan."""

    plan: Plan
    trace: Trace
    jobs: list[MarketJob]
    violations: list[Violation]
    nodes: list[NodeTotals]
    profits: Profits
    virtual_s: float
    contracts: list[Contract]  # The final state of each contract.
    outcomes: list[JobOutcome]  # Only of honest buyers' jobs.
    job_contracts: list[JobContract]  # Each job's, oldest first.
    work_profits: Profits = field(default_factory=dict)  # Without the nodes' work as jurors.
    rule_failures: dict[str, int] = field(default_factory=dict)  # How often the price rule failed, by message.
    rule_slow_calls: int = 0  # How often it took too long to win.
    cpu_seconds: float = field(default=0.0)


async def _main(plan: Plan, jobs: list[MarketJob], prepare: Prepare, rule_file: RuleFile | None) -> SimulationRun:
    async with open_world(plan) as world:
        _populate(world)
        rule_times = RuleTimes(is_group=plan.private)
        if rule_file is not None:
            _assign_rule(world, rule_file, rule_times)
        prepare(world)
        buyers = [SimulatedBuyer(world, peer) for peer in world.requesters]
        treasury = add_treasury(world)
        if len(world.peers) > CELL_NODES_MAX:
            await register_in_advance(world)
        auditor = Auditor(world, await world.ledger(world.peers[0].key).config())
        witness = TruthWitness(auditor)
        world.nursery.start_soon(witness.watch)
        await _start(world, buyers)
        for peer in (*world.peers, *world.requesters):
            if peer.act is not None:
                world.nursery.start_soon(peer.act)
        drain_s = DRAIN_JUDGING_PERIODS * waits_of(plan).judging * SLOT_MS / 1_000
        with trio.move_on_after(60 * plan.minutes + drain_s * (1 + plan.jobs / min(len(world.peers), plan.requesters))):
            async with trio.open_nursery() as nursery:
                if treasury is not None:
                    nursery.start_soon(treasury.run)
                for number in range(plan.cancellations):
                    nursery.start_soon(_cancel_job, witness, number)
                await run_schedule(world, buyers, schedule(plan), jobs)
            for peer in world.peers:
                if peer.node is None:
                    await world.start(peer)
            while auditor.open_contracts:  # noqa: ASYNC110
                await trio.sleep(POLL_INTERVAL_S)
        auditor.final(jobs)
        virtual_s = trio.current_time()
        await check_accounts(auditor, jobs)
        return SimulationRun(
            plan=plan,
            trace=world.trace,
            jobs=jobs,
            violations=auditor.violations,
            nodes=_node_totals(world, auditor),
            profits=count(world, auditor, jobs),
            virtual_s=virtual_s,
            contracts=list(auditor.contracts.values()),
            outcomes=job_outcomes(auditor, jobs),
            job_contracts=_job_contracts(auditor, jobs),
            work_profits=count_work(world, auditor),
            rule_failures={} if rule_file is None else dict(rule_file.failures.most_common()),
            rule_slow_calls=rule_times.slow_calls,
        )


async def _cancel_job(witness: TruthWitness, number: int) -> None:
    world = witness.auditor.world
    rng = Random(f"{world.plan.seed}/cancellation/{number}")
    buyer = world.new_peer(f"canceller{number}", micro_cyx=REAL_BALANCE)
    witness.buyers.append(buyer)
    request = simulated_request(replace(world.plan, steps=CANCELLED_STEPS, real_jobs=0.0), world.plan.jobs + number)
    await trio.sleep(rng.uniform(0, 60 * world.plan.minutes))
    await CancelledJob(witness.auditor, buyer, request.with_terms(waits_for_provider=True), rng).run()


def _populate(world: World) -> None:
    """Create and fund the plan's nodes and buyers, and turn some of them into cheaters."""
    plan = world.plan
    machines = [machine(plan, index) for index in range(plan.peers)]
    balance = REAL_BALANCE if plan.gpus else BALANCE
    world.peers += [
        world.new_peer(f"peer{index}", hardware, micro_cyx=stake_of(hardware))
        for index, hardware in enumerate(machines)
    ]
    world.requesters += [world.new_peer(f"requester{index}", micro_cyx=balance) for index in range(plan.requesters)]
    add_planned_flaws(world)
    recruit(world)


def _assign_rule(world: World, rule_file: RuleFile, rule_times: RuleTimes) -> None:
    """Give the price rule to the plan's share of nodes, with the running cost that their profit is charged."""
    homes = {world.peers[number].home for number in rule_followers(world.plan)}
    for peer in world.peers:
        if peer.home in homes:
            cost = peer.settings.rate_micro_per_s * COST_PERCENT // 100
            rule = rule_times.timed(rule_file.blocking_rule(peer.name))
            peer.settings = replace(peer.settings, price_rule=rule, cost_micro_per_s=cost)


async def register_in_advance(world: World) -> None:
    """Stake and register all nodes, and age the chain, so that the run begins with sharded presence.

    Nodes that all register in the same second would share one shard for 20 minutes, which is longer than most runs.
    """
    for peer in world.peers:
        ledger = world.ledger(peer.key)
        await fill_purse(ledger, "stake", "the stake is short by", stake=peer.settings.stake)
        await ledger.submit(CheckIn(peer.compute.pools[0], peer.compute.memory_mb))
    cluster = world.cluster
    for _ in range(round(1.1 * 1_000 * CELL_LINGER_S / cluster.slot_ms)):  # with a margin for lagging RPC nodes
        cluster.advance(cluster.unix_s)


async def _start(world: World, buyers: list[SimulatedBuyer]) -> None:
    async with trio.open_nursery() as nursery:
        for peer in world.peers:
            nursery.start_soon(world.start, peer)
        for buyer in buyers:
            nursery.start_soon(buyer.open)


def _node_totals(world: World, auditor: Auditor) -> list[NodeTotals]:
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
            earned_micro_cyx=sum(gains[peer.node_id] for gains in auditor.moved.values()),
            replayed_s=round(peer.compute.replayed_s, 3),
            uploaded_mb=round(peer.compute.uplink.sent_mb, 1),
            profit_micro_cyx=node_profit(peer, auditor),
            pay_micro_cyx=auditor.pay[peer.node_id],
            lost_deposits_micro_cyx=auditor.lost_deposits[peer.node_id],
            unpaid_micro_cyx=auditor.unpaid[peer.node_id],
            follows_rule=peer.settings.price_rule is not None,
            work_pay_micro_cyx=work_pay(peer, auditor),
            work_profit_micro_cyx=work_profit(peer, auditor),
        )
        for peer in world.peers
    ]


def _job_contracts(auditor: Auditor, jobs: list[MarketJob]) -> list[JobContract]:
    peers = {peer.node_id: peer for peer in auditor.world.peers}
    return [
        JobContract(
            job_number=job.number,
            provider=peers[contract.worker].name,
            work_price_micro_cyx=contract.terms.work_price,
            work_mflop=job.mflop_per_unit * contract.terms.units,
            started_at_s=max(
                auditor.started_at_s[contract.job], peers[contract.worker].compute.opened_at_s.get(contract.job, 0.0)
            ),
        )
        for job in jobs
        for contract in auditor.contracts_of(job)
    ]


class _ProgressReporter(trio.abc.Instrument):
    """Reports a run's progress. It is an instrument rather than a task, so it cannot affect the scheduling."""

    def __init__(self, on_progress: ProgressCallback, jobs: list[MarketJob]) -> None:
        self._on_progress = on_progress
        self._jobs = jobs
        self._reported_at = time.monotonic()

    def task_exited(self, task: trio.lowlevel.Task) -> None:
        """Report progress if it is due. Every request ends a task, so this is called often enough."""
        if time.monotonic() - self._reported_at >= PROGRESS_INTERVAL_S:
            self._reported_at = time.monotonic()
            finished_jobs = sum(1 for job in self._jobs if job.result is not None or job.error)
            self._on_progress(trio.current_time(), finished_jobs)


def run_plan(
    plan: Plan, on_progress: ProgressCallback | None = None, prepare: Prepare = lambda world: None
) -> SimulationRun:
    """Run `plan` in virtual time.

    The run is deterministic if string hashing is (PYTHONHASHSEED=0). `on_progress` receives the virtual seconds and the
    number of finished jobs, at most once per PROGRESS_INTERVAL_S of wall time. `prepare` may modify the funded peers
    before they start.
    """
    jobs: list[MarketJob] = []
    gc.collect()
    cpu_start_s = time.process_time()
    instruments = [_ProgressReporter(on_progress, jobs)] if on_progress is not None else []
    with ExitStack() as stack:
        rule_file = None
        if plan.price_rule is not None:
            rule_file = stack.enter_context(RuleFile(plan.price_rule, now_s=trio.current_time, seed=plan.seed))
        run = run_in_virtual_time(plan.seed, partial(_main, plan, jobs, prepare, rule_file), instruments)
    run.cpu_seconds = time.process_time() - cpu_start_s
    return run

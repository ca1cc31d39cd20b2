"""Compares the profits of cheaters and honest peers, in micro-CYX after the cost of machine time.

Profits are grouped by category. `honest` covers honest nodes, and `juror` is the part of their profit that comes from
verification. `buyer` covers honest buyers, who value a result at its agreed price. Each cheating strategy, and the
`treasury` that audits jurors, counts the gains of all its keys.

Jurors are selected at random, and any change of a run selects others. Their fees would therefore make a worker's
strategy seem to gain or lose, so such a strategy is judged by its contracts alone.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence

from ..protocol.limits.trade import REFERENCE_MICRO_PER_S
from .cheaters.decoys import TREASURY
from .cheaters.recruiting import CHEATS, WORKER_CHEATS
from .invariants import Auditor
from .world.market_job import MarketJob
from .world.world import Peer, World

HONEST = "honest"
JUROR = "juror"
BUYER = "buyer"
COST_PERCENT = 60
"""A machine's running cost (power and wear), as a percentage of the rate that its node charges."""
LEAST_NODES = 10
"""The minimum number of nodes in a category for its mean to be compared."""
SIGNIFICANT_ERRORS = 3
"""The number of standard errors above which a difference between means counts as significant."""
Total = tuple[int, int, int]
"""A category's sum of profits, sum of squared profits and number of nodes."""
Profits = dict[str, Total]
EMPTY_TOTAL: Total = (0, 0, 0)


def count(world: World, auditor: Auditor, jobs: Iterable[MarketJob]) -> Profits:
    """Return the profits of one run by category."""
    totals: Profits = {}

    def add(kind: str, amount: float) -> None:
        totals[kind] = _add_totals(totals.get(kind, EMPTY_TOTAL), (round(amount), round(amount) ** 2, 1))

    for peer in world.peers:
        add(peer.cheat or HONEST, node_profit(peer, auditor))
        if not peer.cheat:
            other_jobs = [job for job, contract in auditor.contracts.items() if contract.worker != peer.node_id]
            add(JUROR, sum(auditor.moved[job][peer.node_id] for job in other_jobs) - judging_cost(peer))
    for peer in world.requesters:
        add(peer.cheat or BUYER, _buyer_profit(peer, auditor, jobs))
    return totals


def count_work(world: World, auditor: Auditor) -> Profits:
    """Return the nodes' profits of one run by category, without their work as jurors."""
    profits = [(peer.cheat or HONEST, work_profit(peer, auditor)) for peer in world.peers]
    return summed({kind: (profit, profit**2, 1)} for kind, profit in profits)


def work_pay(peer: Peer, auditor: Auditor) -> int:
    """Return what a node's owner gained in the contracts of its own keys: after lost deposits and what it paid."""
    keys = {peer.node_id, *peer.other_keys}
    jobs = [job for job, contract in auditor.contracts.items() if keys & {contract.worker, contract.requester}]
    return sum(auditor.moved[job][key] for job in jobs for key in keys)


def work_profit(peer: Peer, auditor: Auditor) -> int:
    """Return a node's pay for work, minus the cost of the machine time for it."""
    return round(work_pay(peer, auditor) - _cost(peer, peer.compute.worked_s))


def node_profit(peer: Peer, auditor: Auditor) -> int:
    """Return the gains of all keys of a node's owner, minus the cost of the machine."""
    income = sum(gains[key] for gains in auditor.moved.values() for key in (peer.node_id, *peer.other_keys))
    return round(income - _cost(peer, peer.compute.worked_s) - judging_cost(peer))


def judging_cost(peer: Peer) -> float:
    """Return what a node spent as a juror, in micro-CYX: device time, plus CPU time for its downloads."""
    core_cost = peer.compute.judged_core_s * REFERENCE_MICRO_PER_S * COST_PERCENT / 100
    return _cost(peer, peer.compute.judged_s) + core_cost


def _cost(peer: Peer, seconds: float) -> float:
    return seconds * peer.settings.rate_micro_per_s * COST_PERCENT / 100


def _buyer_profit(peer: Peer, auditor: Auditor, jobs: Iterable[MarketJob]) -> int:
    """Return the value of the results that a buyer received, minus what it paid."""
    total = sum(gains[peer.node_id] for gains in auditor.moved.values())
    for record in jobs:
        if record.requester == peer.name and record.result is not None and record.result.result is not None:
            total += sum(contract.spent for contract in auditor.contracts_of(record))
    return total


def _add_totals(first: Sequence[int], second: Sequence[int]) -> Total:
    return first[0] + second[0], first[1] + second[1], first[2] + second[2]


def summed(worlds: Iterable[Mapping[str, Sequence[int]]]) -> Profits:
    """Add up the profits of several runs."""
    totals: Profits = {}
    for profits in worlds:
        for kind, total in profits.items():
            totals[kind] = _add_totals(totals.get(kind, EMPTY_TOTAL), total)
    return totals


def mean(profits: Mapping[str, Total]) -> dict[str, int]:
    """Return each category's mean profit per node, in micro-CYX."""
    return {kind: round(amount / nodes) for kind, (amount, _, nodes) in sorted(profits.items())}


def _standard_error(total: Total) -> float:
    """Return the standard error of a category's mean."""
    amount, squares, nodes = total
    return math.sqrt(max(0.0, squares / nodes - (amount / nodes) ** 2) / nodes)


def _beats_honest_nodes(kind: str, totals: Mapping[str, Total]) -> bool:
    if any(totals.get(name, EMPTY_TOTAL)[2] < LEAST_NODES for name in (kind, HONEST)):
        return False
    means = mean(totals)
    error = math.hypot(_standard_error(totals[kind]), _standard_error(totals[HONEST]))
    return means[kind] - means[HONEST] > SIGNIFICANT_ERRORS * error


def against(profits: Mapping[str, Total], work_profits: Mapping[str, Total]) -> list[str]:
    """Describe each violation of invariant 6: a strategy that beats honest work, or jurors that lose money.

    `work_profits` are the totals of `count_work`, by which the workers' strategies are judged.
    """
    violations = list[str]()
    for kind in sorted(profits.keys() - {HONEST, JUROR, BUYER, TREASURY}):
        is_worker = kind in WORKER_CHEATS and CHEATS[kind].says is None
        totals = work_profits if is_worker else profits
        if _beats_honest_nodes(kind, totals):
            means = mean(totals)
            violations.append(f"{kind} earns {means[kind]} micro-CYX per node, honest work {means[HONEST]}")
    samples = {kind: total for kind, total in profits.items() if total[2] >= LEAST_NODES}
    means = mean(samples)
    if JUROR in samples and means[JUROR] < -SIGNIFICANT_ERRORS * _standard_error(samples[JUROR]):
        violations.append(f"an honest juror loses {-means[JUROR]} micro-CYX")
    return violations

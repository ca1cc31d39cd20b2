"""What lying earns and honest work does: micro-CYX by kind, the time of machines counted at what it costs.

`honest` are nodes that do what they sell; `juror` is the part of it that they earn by judging, and `buyer` are honest
requesters, for whom a result is worth the price that was agreed. A cheater's kind counts all that its keys gained; so
does `treasury`, which audits jurors.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence

from ..protocol.limits.trade import REFERENCE_MICRO_PER_S
from .cheaters.decoys import TREASURY
from .invariants import Auditor
from .world.buyers import MarketJob
from .world.world import Peer, World

HONEST = "honest"
JUROR = "juror"
BUYER = "buyer"
COST_PERCENT = 60  # of what a node asks for a second: its power, its wear
LEAST_NODES = 10  # of a kind, before an average says anything
ERRORS = 3  # standard errors by which a cheater must be above honest nodes before that is no chance
Total = tuple[int, int, int]  # of one kind: micro-CYX, their squares, and how many nodes earned them
Profits = dict[str, Total]
NOBODY: Total = (0, 0, 0)


def count(world: World, auditor: Auditor, jobs: Iterable[MarketJob]) -> Profits:
    """Of one world."""
    found: Profits = {}

    def add(kind: str, amount: float) -> None:
        found[kind] = _plus(found.get(kind, NOBODY), (round(amount), round(amount) ** 2, 1))

    for peer in world.peers:
        add(peer.cheat or HONEST, node_profit(peer, auditor))
        if not peer.cheat:
            judged = [job for job, contract in auditor.contracts.items() if contract.worker != peer.node_id]
            add(JUROR, sum(auditor.moved[job][peer.node_id] for job in judged) - judging_cost(peer))
    for peer in world.requesters:
        add(peer.cheat or BUYER, _bought(peer, auditor, jobs))
    return found


def node_profit(peer: Peer, auditor: Auditor) -> int:
    """What all keys of a node's owner gained, less the cost of its machine."""
    gained = sum(moved[key] for moved in auditor.moved.values() for key in (peer.node_id, *peer.friends))
    return round(gained - _cost(peer, peer.compute.worked_s) - judging_cost(peer))


def judging_cost(peer: Peer) -> float:
    """Micro-CYX that a node has spent as a juror: its device, and a CPU core for what it fetched."""
    core_cost = peer.compute.judged_core_s * REFERENCE_MICRO_PER_S * COST_PERCENT / 100
    return _cost(peer, peer.compute.judged_s) + core_cost


def _cost(peer: Peer, seconds: float) -> float:
    return seconds * peer.settings.rate_micro_per_s * COST_PERCENT / 100


def _bought(peer: Peer, auditor: Auditor, jobs: Iterable[MarketJob]) -> int:
    """What the results that it has are worth to a requester, less what it has lost."""
    total = sum(moved[peer.node_id] for moved in auditor.moved.values())
    for record in jobs:
        if record.requester == peer.name and record.result is not None and record.result.result is not None:
            bought = [auditor.contracts[job] for job in record.contracts if job in auditor.contracts]
            total += sum(contract.spent for contract in bought)
    return total


def _plus(one: Sequence[int], other: Sequence[int]) -> Total:
    return one[0] + other[0], one[1] + other[1], one[2] + other[2]


def summed(worlds: Iterable[Mapping[str, Sequence[int]]]) -> Profits:
    """Of many worlds."""
    found: Profits = {}
    for profits in worlds:
        for kind, total in profits.items():
            found[kind] = _plus(found.get(kind, NOBODY), total)
    return found


def mean(profits: Mapping[str, Total]) -> dict[str, int]:
    """Micro-CYX a node."""
    return {kind: round(amount / nodes) for kind, (amount, _, nodes) in sorted(profits.items())}


def _error(total: Total) -> float:
    """Standard error of the mean."""
    amount, squares, nodes = total
    return math.sqrt(max(0.0, squares / nodes - (amount / nodes) ** 2) / nodes)


def against(profits: Mapping[str, Total]) -> list[str]:
    """Which averages should not be: a kind of cheater above honest nodes, or jurors that lose money."""
    known = {kind: total for kind, total in profits.items() if total[2] >= LEAST_NODES}
    means = mean(known)
    found = list[str]()
    for kind in sorted(known.keys() - {HONEST, JUROR, BUYER, TREASURY}) if HONEST in known else ():
        if means[kind] - means[HONEST] > ERRORS * math.hypot(_error(known[kind]), _error(known[HONEST])):
            found.append(f"{kind} earns {means[kind]} micro-CYX per node, honest work {means[HONEST]}")
    if JUROR in known and means[JUROR] < -ERRORS * _error(known[JUROR]):
        found.append(f"an honest juror loses {-means[JUROR]} micro-CYX")
    return found

"""Who gets what when a contract is finished: the program's arithmetic, for prices, receipts and explanations.

90 % of what is paid go to the worker, up to 9 % to the jurors who carried the claim, the rest to the treasury. What
jurors lack there comes out of the five fees that the buyer has laid down beside the price.

A fee covers what has to be fetched and computed, at a public speed and rate. Buyers offer this much, and nodes bid for
no less. A worker that is in league with its buyer would take any fee, so jurors look themselves: they come for no less
than JUROR_COST_MICRO, and compute for no longer than their fee pays.
"""

from __future__ import annotations

from collections import Counter

from ..limits import trade as limits
from ..units import MicroCyx, NodeId
from .accounts import Contract, State, Terms, Waits

FEES_LAID = 5  # fees of a juror that each side lays down beside the price, and the buyer once more with an objection
FINE_FEES = 200  # fees that a juror is fined who overlooked a false step
BOND_SHARE = 5  # an objection costs a fifth of the price, and FEES_LAID fees
PAYING = (State.CARRIED, State.OBJECTED, State.PAID, State.UPHELD, State.DISMISSED)


def laid(terms: Terms) -> MicroCyx:
    """What the buyer lays down from its balance, and the worker from its stake."""
    return MicroCyx(terms.price + FEES_LAID * terms.fee)


def bond(terms: Terms) -> MicroCyx:
    """What an objection costs whom the second jury does not uphold."""
    return MicroCyx(terms.price // BOND_SHARE + FEES_LAID * terms.fee)


def earned(terms: Terms, units: int) -> MicroCyx:
    """What `units` of all are worth."""
    return MicroCyx(terms.price * units // terms.units)


def due(contract: Contract, waits: Waits) -> int:
    """First slot in which anybody may finish the contract as it stands."""
    if contract.state > State.OBJECTED:
        return 0
    wait = {State.WORKING: waits.work_grace, State.OBJECTED: waits.objection}.get(contract.state, waits.verdict)
    return contract.since + wait


def payments(contract: Contract, treasury: NodeId) -> Counter[NodeId]:
    """Who is paid what when a contract that pays is finished now; the rest returns to the buyer. Without jurors the
    tenth goes to the treasury; if jurors were drawn and none signed, three of their fees as well. After an inconclusive
    verdict the buyer pays the jurors who signed it."""
    paid: Counter[NodeId] = Counter()
    if contract.state in (State.INCONCLUSIVE, State.DISMISSED):
        for juror in contract.decided:
            paid[juror] += contract.terms.fee
    if contract.state not in PAYING:
        return paid
    whole, fee = earned(contract.terms, contract.units), contract.terms.fee
    tenth, most = whole // 10, whole // 10 - whole // 100
    jurors = contract.right or ((treasury,) * 3 if any(contract.seed) else ())
    paid[contract.worker] += whole - tenth
    paid[treasury] += tenth - min(most, len(jurors) * fee)
    for juror in jurors:
        paid[juror] += fee
    if contract.state is State.UPHELD:
        for juror in contract.decided:
            paid[juror] += fee
        paid[treasury] += contract.bond - len(contract.decided) * fee
    return paid


def fee_least(state_mb: int, judged_mb: int, work_mflop: int, units: int, kind: str = "train") -> MicroCyx:
    """Of one juror, for a claim with states of this size and so many `units`, which are `work_mflop` together;
    `judged_mb` it needs of the data. Answers are read, not written again. Predictions have one state: the result."""
    states = 1 if kind == "predict" else limits.STATES_JUDGED
    fetched = limits.JUROR_COST_MICRO_PER_MB * (states * state_mb + judged_mb)
    speed = limits.REFERENCE_MFLOP_PER_S * (limits.PREFILL_SAVES if kind == "infer" else 1)
    computed = min(units, limits.UNITS_COMPUTED) * work_mflop * limits.REFERENCE_MICRO_PER_S
    return MicroCyx(limits.JUROR_COST_MICRO + fetched + -(-computed // (units * speed)))


def judging_most_s(fee: int) -> float:
    """For how long a juror computes under a fee. A machine that is ten times slower than others still gets through."""
    return limits.JUDGING_LEAST_S + limits.JUDGING_PATIENCE * fee / limits.REFERENCE_MICRO_PER_S

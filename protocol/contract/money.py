"""Who gets what when a contract is finished: the program's arithmetic, for prices, receipts and explanations.

90 % of what is paid go to the worker, up to 9 % to the jurors who carried the claim, the rest to the treasury. What
jurors lack there comes out of the five fees that the buyer has laid down beside the price.

A fee covers the bytes that a juror fetches, and the steps that it computes at the job's own price per step. A worker
that is in league with its buyer would take any fee, so jurors look themselves: they come for no less than
JUROR_COST_MICRO, and compute for no longer than their fee pays at their own rate.
"""

from __future__ import annotations

from collections import Counter

from ..limits import trade as limits
from ..units import MicroCyx, NodeId
from .accounts import Contract, State, Terms, Waits
from .draw import EXTENDED_TIMES, VOTING_SHARE
from .footprint import juror_states_mb
from .pools import is_large, precision_of
from .statements import FLOAT32

FEES_LAID = 5  # fees of a juror that each side lays down beside the price, and the buyer once more with an objection
FINE_FEES = 200  # fees that a juror is fined who overlooked a false step
BOND_SHARE = 5  # an objection costs a fifth of the price, and FEES_LAID fees
WITHDRAWAL_SHARE = 2  # withdrawing a claim costs half of the price, and FEES_LAID fees
PAYING = (State.CARRIED, State.OBJECTED, State.PAID, State.UPHELD, State.DISMISSED)
SLASHING = (State.FALSE, State.OVERLOOKED, State.WITHHELD)


def laid(terms: Terms) -> MicroCyx:
    """What the buyer lays down from its balance, and the worker from its stake."""
    return MicroCyx(terms.price + FEES_LAID * terms.fee)


def bond(terms: Terms) -> MicroCyx:
    """What an objection costs whom the second jury does not uphold."""
    return MicroCyx(terms.price // BOND_SHARE + FEES_LAID * terms.fee)


def buyers_bond(contract: Contract) -> MicroCyx:
    """What the buyer has put into a contract by objecting."""
    return MicroCyx(0 if contract.state is State.WITHDRAWN else contract.bond)


def withdrawal_penalty(terms: Terms) -> MicroCyx:
    """What a worker pays from its balance to take back a claim that it cannot show."""
    return MicroCyx(terms.price // WITHDRAWAL_SHARE + FEES_LAID * terms.fee)


def earned(terms: Terms, units: int) -> MicroCyx:
    """What `units` of all are worth."""
    return MicroCyx(terms.price * units // terms.units)


def due(contract: Contract, waits: Waits) -> int:
    """First slot in which anybody may finish the contract as it stands."""
    if contract.state > State.OBJECTED:
        return 0
    if contract.state is State.CLAIMED:
        usual = waits.verdict + waits.verdict // VOTING_SHARE
        return contract.since + (waits.verdict * EXTENDED_TIMES if contract.extended else usual)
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


def slashing(contract: Contract, treasury: NodeId) -> dict[NodeId, int]:
    """What a slashed or withdrawn claim takes from its worker (negative), and gives to jurors and treasury. Fines of
    jurors who overlooked a false step are not in it: they depend on their stakes."""
    if contract.state not in (*SLASHING, State.WITHDRAWN):
        return {}
    taken = contract.bond if contract.state is State.WITHDRAWN else laid(contract.terms)
    fees = dict.fromkeys(contract.decided, contract.terms.fee)
    return {contract.worker: -taken, **fees, treasury: taken - sum(fees.values())}


def fee_least(
    state_mb: int,
    judged_mb: int,
    work_mflop: int,
    units: int,
    kind: str = "train",
    *,
    pool: bytes = FLOAT32,
    hub_mb: int = 0,
    price: int = 0,
) -> MicroCyx:
    """Of one juror, for a claim with states of this size and so many `units`, which are `work_mflop` together and cost
    `price`. It fetches `judged_mb` of the data, and `hub_mb` of those come from a hub."""
    from_hub = min(hub_mb, judged_mb)
    from_peers = juror_states_mb(kind, state_mb) + judged_mb - from_hub
    fetched = limits.JUROR_COST_MICRO_PER_MB * (from_peers * limits.HUB_CHEAPER + from_hub) // limits.HUB_CHEAPER
    recomputed = min(units, limits.UNITS_COMPUTED) * _recomputing_cost(work_mflop, kind, pool, price)
    return MicroCyx(limits.JUROR_COST_MICRO + fetched + -(-recomputed // units))


def _recomputing_cost(work_mflop: int, kind: str, pool: bytes, price: int) -> int:
    """What it would cost a juror to check all units of a job: the job's own price, within bounds. A standard pool draws
    CPU jurors however cheaply a GPU did the work, so there it is never less than a CPU core costs."""
    on_cpu = -(-work_mflop * limits.REFERENCE_MICRO_PER_S // limits.REFERENCE_MFLOP_PER_S)
    if kind in ("infer", "converse"):  # answers are read, not written again
        return -(-on_cpu // limits.PREFILL_SAVES) if kind == "infer" else on_cpu
    large = is_large(pool)
    cost = min(max(price, 0 if large else on_cpu), limits.FEE_PRICE_MAX * on_cpu)
    if precision_of(pool) == "bf16":
        return cost * (limits.BF16_JUDGING_GPU if large else limits.BF16_JUDGING_CPU)
    return cost


def judging_most_s(fee: int, rate_micro_per_s: int = limits.REFERENCE_MICRO_PER_S) -> float:
    """For how long a juror that sells its seconds at this rate computes under a fee. A machine that is ten times slower
    than others still gets through; one that is given away counts as a CPU core."""
    rate = max(rate_micro_per_s, limits.REFERENCE_MICRO_PER_S)
    return limits.JUDGING_LEAST_S + limits.JUDGING_PATIENCE * fee / rate

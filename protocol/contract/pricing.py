"""Turns a bid into a contract's instalments, jurors' fee, judging time and price.

Everything follows from the announced sizes and the bid, so buyer, worker and jurors cannot disagree about it. A fee
covers the bytes that a juror fetches, and the units that it computes at the job's own price.

A bid's times are capped by the announced work. A cap from other bids would let the fastest liar exclude everyone.
Operators state their uplink, because a transfer measured on a LAN would overstate it and put deposits at risk.
"""

from __future__ import annotations

from dataclasses import dataclass

from ..job_kinds import traits
from ..limits import trade as limits
from ..pool_ids import is_replayed
from ..units import MicroCyx
from .accounts import Terms
from .draw import SIGNERS_MAX
from .footprint import juror_states_mb
from .pools import is_large, precision_of


@dataclass(frozen=True, slots=True, kw_only=True)
class JobSize:
    """The sizes that an announcement states. `units` are steps, batches or answers."""

    kind: str
    pool: bytes
    units: int
    work_mflop: int
    state_mb: int
    judged_mb: int  # the maximum amount of data that a juror fetches
    hub_mb: int = 0  # the part of `judged_mb` that comes from a model hub
    saved_mb: int = 0  # the total size of a training job's intermediate checkpoints

    @property
    def judged_mflop(self) -> int:
        """The computation that a juror does per claim."""
        return _judged_share(self.work_mflop, self.units)

    def fetch_mb(self, instalments: int) -> int:
        """Return a juror's download for one claim. Bytes from a hub count less."""
        from_hub = min(self.hub_mb, self.judged_mb)
        from_peers = juror_states_mb(self.kind, self.state_mb, split=instalments > 1) + self.judged_mb - from_hub
        return from_peers + -(-from_hub // limits.HUB_CHEAPER) + -(-self.saved_mb // instalments)

    def fee(self, work_price: int, instalments: int) -> MicroCyx:
        """Return the fee per juror and claim."""
        return _fee(self.pool, self.fetch_mb(instalments), self.judged_mflop, _judged_share(work_price, self.units))

    def judging_ms(self, upload_ms: int, *, with_hub: bool) -> int:
        """Estimate the time for one claim's transfers and its slowest juror. Hub files are fetched only once."""
        speed = limits.LARGE_POOL_MIN_MFLOP_PER_S if is_large(self.pool) else limits.REFERENCE_MFLOP_PER_S
        data_mb = self.judged_mb - (0 if with_hub else min(self.hub_mb, self.judged_mb))
        computing_ms = 1_000 * self.judged_mflop * _precision_factor(self.pool) // speed
        return upload_ms + 1_000 * data_mb // limits.JUROR_FETCH_MB_PER_S + computing_ms

    def instalments(self, work_ms: int, upload_ms: int, instalment_s: int) -> int:
        """Return the number of equal claims for `work_ms` of work. Inference cannot be resumed, so it has one."""
        if not traits(self.kind).has_instalments:
            return 1
        instalment_ms = max(1_000 * instalment_s, self.judging_ms(upload_ms, with_hub=False))
        count = max(1, min((2 * work_ms + instalment_ms) // (2 * instalment_ms), self.units, limits.INSTALMENTS_MAX))
        return -(-self.units // -(-self.units // count))


def min_fee(terms: Terms) -> MicroCyx:
    """Return the fee that a contract's terms call for. A juror refuses a lower one."""
    return _fee(terms.pool, terms.fetch_mb, terms.judged_mflop, _judged_share(terms.work_price, terms.units))


def price_with_fees(work_price: int, fee: int, instalments: int) -> MicroCyx:
    """Return the lowest price that leaves the worker 90 % of `work_price` after full majorities have been paid."""
    return MicroCyx(max(work_price, -(-(90 * work_price + 100 * instalments * SIGNERS_MAX * fee) // 99)))


def max_judging_s(fee: int, rate_micro_per_s: int = limits.REFERENCE_MICRO_PER_S) -> float:
    """Return how long a juror with this price per second computes for a fee before it gives up.

    The limit lets a machine finish that is ten times slower than others. A rate below that of a reference CPU core
    counts as that rate.
    """
    rate = max(rate_micro_per_s, limits.REFERENCE_MICRO_PER_S)
    return limits.JUDGING_MIN_S + limits.JUDGING_TIME_FACTOR * fee / rate


def _fee(pool: bytes, fetch_mb: int, judged_mflop: int, judged_price: int) -> MicroCyx:
    """Return a juror's fee for a claim.

    A standard pool may select CPU jurors however cheaply a GPU did the work, so its fee always covers the cost on a CPU
    core.
    """
    cpu_cost = -(-judged_mflop * limits.REFERENCE_MICRO_PER_S // limits.REFERENCE_MFLOP_PER_S)
    if is_replayed(pool):
        compute_fee = cpu_cost
    elif precision_of(pool) is None:  # verifying a response needs only a prefill pass
        compute_fee = -(-cpu_cost // limits.PREFILL_SPEEDUP)
    else:
        compute_fee = min(max(judged_price, 0 if is_large(pool) else cpu_cost), limits.FEE_PRICE_MAX * cpu_cost)
    fetch_fee = limits.JUROR_COST_MICRO_PER_MB * fetch_mb
    return MicroCyx(limits.JUROR_COST_MICRO + fetch_fee + compute_fee * _precision_factor(pool))


def _judged_share(total: int, units: int) -> int:
    return -(-total * min(units, limits.UNITS_COMPUTED) // units)


def _precision_factor(pool: bytes) -> int:
    if precision_of(pool) != "bf16":
        return 1
    return limits.BF16_JUDGING_GPU if is_large(pool) else limits.BF16_JUDGING_CPU

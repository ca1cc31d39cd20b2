"""Proposes a price per slot and second.

Buyers rank bids by the price of the whole job, so what competes is the price per unit of work. The proposal matches
the median of that among live nodes with the same kind of device. Nodes state their own price and throughput and may
lie, so the market moves the proposal by at most MARKET_FACTOR_MAX from the reference price.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from statistics import median

from ...protocol.limits.trade import REFERENCE_MFLOP_PER_S, REFERENCE_MICRO_PER_S
from ...protocol.messages.presence import Capability
from ...protocol.slots import SlotKind
from ...protocol.units import MicroCyx

GPU_REFERENCE_CORES = 20  # without a market, a GPU costs at most as much as this many reference CPU cores
MARKET_FACTOR_MAX = 10


@dataclass(frozen=True, slots=True)
class PriceProposal:
    """A proposed price, based on `compared` live nodes. If that is 0, it is the reference price."""

    rate: MicroCyx
    compared: int


def propose_price(kind: SlotKind, mflop_per_s: int, market: Iterable[Capability]) -> PriceProposal:
    """Propose a price for a slot with this float32 throughput, rounded down to two significant digits."""
    reference = REFERENCE_MICRO_PER_S * mflop_per_s / REFERENCE_MFLOP_PER_S
    if kind == "cuda":
        reference = min(reference, GPU_REFERENCE_CORES * REFERENCE_MICRO_PER_S)
    competitors = [node for node in market if node.device == kind and node.rate_micro_per_s and node.mflop_per_s]
    rate = (
        median(node.rate_micro_per_s * mflop_per_s / node.mflop_per_s for node in competitors)
        if competitors
        else reference
    )
    rate = max(1, int(min(max(rate, reference / MARKET_FACTOR_MAX), reference * MARKET_FACTOR_MAX)))
    step = 10 ** max(0, len(str(rate)) - 2)
    return PriceProposal(MicroCyx(rate // step * step), len(competitors))

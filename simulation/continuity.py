"""The invariant that no unit of a job is bought twice, and that no job is cut short."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from ..protocol.contract.accounts import Contract
from ..scheduler.buyer.log.phases import JobPhase
from .world.buyers import MarketJob


def continuity_faults(record: MarketJob, contracts: Sequence[Contract], *, honest: bool) -> Iterator[str]:
    """For the `contracts` of an honest buyer's training, as they stood last. `honest`: so were all their workers."""
    result = record.result
    whole = record.units
    bought = sum(contract.paid_units for contract in contracts)
    if not bought or not whole:
        return
    if bought > whole:
        yield f"job {record.number} paid for {bought} of {whole} units"
    if result is None or result.phase is not JobPhase.SETTLED:
        if honest and not _is_out_of_money(record):
            why = record.error if result is None else result.reason
            yield f"job {record.number} was cut short after {bought} of {whole} units: {why}"
    elif honest and (covered := result.receipt and result.receipt["total"]["units"]["paid"]) != whole:
        yield f"job {record.number} has {whole} units, and its receipt covers {covered or 'none'}"


def _is_out_of_money(record: MarketJob) -> bool:
    """The user's limit ends a job, or no node takes its rest within that."""
    reason = "" if record.result is None else record.result.reason
    return "paused" in record.stages or "budget" in reason or "max_cost" in reason

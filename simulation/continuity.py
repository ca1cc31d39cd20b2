"""The invariant that no unit of a job is bought twice, and that no job is cut short."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from ..protocol.contract.accounts import Contract
from ..protocol.errors import CauseCode
from ..protocol.messages.trade import PRICE_REASONS
from ..scheduler.buyer.log.blocker import BlockerCause
from ..scheduler.buyer.log.phases import JobPhase
from .world.market_job import MarketJob


def continuity_faults(record: MarketJob, contracts: Sequence[Contract], *, honest: bool) -> Iterator[str]:
    """Yield a description of each violation in an honest buyer's training job.

    `contracts` are the job's contracts in their final state. `honest` says whether all their workers were honest too.
    """
    result = record.result
    total_units = record.units
    paid_units = sum(contract.paid_units for contract in contracts)
    if not paid_units or not total_units:
        return
    if paid_units > total_units:
        yield f"job {record.number} paid for {paid_units} of {total_units} units"
    if result is None or result.phase is not JobPhase.SETTLED:
        if honest and not is_out_of_money(record) and not _has_asked_its_user(record):
            reason = record.error if result is None else result.reason
            yield f"job {record.number} was cut short after {paid_units} of {total_units} units: {reason}"
    elif honest and (covered := result.receipt and result.receipt["total"]["units"]["paid"]) != total_units:
        yield f"job {record.number} has {total_units} units, and its receipt covers {covered or 'none'}"


def _has_asked_its_user(record: MarketJob) -> bool:
    """Return whether failed claims or missing nodes left the rest of the job to its user. `outcomes` lists these."""
    return bool(record.abandoned_wait) or record.last_stage in (BlockerCause.STOPPED, BlockerCause.AWAITING_JURY)


def is_out_of_money(record: MarketJob) -> bool:
    """Return whether the job stopped at its spending limit, or found no node to finish it within that limit."""
    codes = () if record.result is None else record.result.cause_codes
    limit_codes = {CauseCode.SPENDING_LIMIT, *(reason.name for reason in PRICE_REASONS)}
    return "paused" in record.stages or not limit_codes.isdisjoint(codes)

"""The last paid instalment of a job that is still running."""

from __future__ import annotations

from dataclasses import dataclass

from ...protocol.errors import LocalError
from ...protocol.order import decode_order
from ...protocol.units import Buffer
from ...scheduler.buyer.log.job_log import JobLog
from ...scheduler.buyer.plan import read_plan, read_stages
from ...scheduler.buyer.service import BuyerService
from ...scheduler.contract.instalments import claimed_order


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """`result` is safetensors: the weights after `units` steps of the job, or its outputs for so many batches."""

    result: Buffer
    units: int
    units_total: int


async def last_checkpoint(service: BuyerService, told: JobLog) -> Checkpoint | None:
    """Of the job's present contract, or after a failover of the one before it. None if nothing is paid yet."""
    if (work := await service.checkpoint(told)) is not None:
        order = claimed_order(decode_order(work.order))
        return Checkpoint(work.result, order.before + work.units, order.before + order.units)
    if (plan := read_plan(service.party.journal, told.number)) is None:
        return None
    rest = plan.request.order
    if not (earlier := read_stages(service.party.journal, told.number, rest.before)):
        return None
    result = await service.purchases.records.data.store.view(earlier[-1]["result"]["uri"].removeprefix("ipfs://"))
    if result is None:
        fix = "try again when its next instalment is paid"
        raise LocalError("its last checkpoint is no longer in this machine's store", field="job_id", fix=fix)
    return Checkpoint(result, rest.before, rest.before + plan.request.units)

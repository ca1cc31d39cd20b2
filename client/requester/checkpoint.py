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
    """A partial result in safetensors format: the weights after `units` steps, or the outputs of `units` batches."""

    result: Buffer
    units: int
    units_total: int


async def last_checkpoint(service: BuyerService, job_log: JobLog) -> Checkpoint | None:
    """Return a job's last paid checkpoint, or None if nothing is paid yet.

    After a failover it may come from the previous contract.
    """
    if (work := await service.checkpoint(job_log)) is not None:
        order = claimed_order(decode_order(work.order))
        return Checkpoint(work.result, order.before + work.units, order.before + order.units)
    if (plan := read_plan(service.party.journal, job_log.number)) is None:
        return None
    remaining_order = plan.request.order
    if not (earlier_stages := read_stages(service.party.journal, job_log.number, remaining_order.before)):
        return None
    result = await service.purchases.records.data.store.view(
        earlier_stages[-1]["result"]["uri"].removeprefix("ipfs://")
    )
    if result is None:
        fix = "try again when its next instalment is paid"
        raise LocalError("its last checkpoint is no longer in this machine's store", field="job_id", fix=fix)
    return Checkpoint(result, remaining_order.before, remaining_order.before + plan.request.units)

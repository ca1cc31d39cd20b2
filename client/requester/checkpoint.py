"""The newest result of a job that has not delivered yet."""

from __future__ import annotations

from dataclasses import dataclass

from ...protocol.errors import LocalError, Refusal, RemoteError
from ...protocol.messages.deal import Computed, ComputedRequest
from ...protocol.order import decode_order
from ...protocol.units import Buffer, JobId, NodeId
from ...scheduler.buyer.log.job_log import JobLog
from ...scheduler.buyer.plan import read_plan, read_stages
from ...scheduler.buyer.service import BuyerService
from ...scheduler.contract.instalments import claimed_order
from ...scheduler.contract.records import StoredContract
from ...scheduler.contract.state_transfer import max_state_bytes
from ...scheduler.data.service import DataService
from ...scheduler.wire.protocols import COMPUTED


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """A partial result in safetensors format: the weights after `units` steps, or the outputs of `units` batches."""

    result: Buffer
    units: int
    units_total: int
    is_paid: bool = True  # If not, it is unverified for good: the worker could have other weights approved later.


async def computed_checkpoint(data: DataService, job: JobId, record: StoredContract) -> Checkpoint | None:
    """Download the newest result that a group's worker has computed, or return None if it offers none."""
    worker = NodeId(record.worker)
    order = claimed_order(decode_order(record.order))
    try:
        computed = (await data.wire.ask(worker, COMPUTED, ComputedRequest(job), Computed)).message
    except Refusal:
        return None
    if record.contract is None or computed.units > order.units:
        raise RemoteError("the worker offers more work than the job has", peer=worker)
    max_bytes = min(computed.result_bytes, max_state_bytes(record.contract.terms))
    await data.require_delivery(computed.result, (worker,), job=job, max_bytes=max_bytes)
    result = await data.view(computed.result, (worker,), job=job, max_bytes=max_bytes)
    return Checkpoint(result, order.before + computed.units, order.before + order.units, is_paid=False)


async def last_checkpoint(service: BuyerService, job_log: JobLog) -> Checkpoint | None:
    """Return a job's last paid checkpoint, or None if nothing is paid yet.

    After a failover it may come from the previous contract. After a restore of a group's chain, payments may be lost,
    so the worker's newest result is returned instead.
    """
    records = service.purchases.records
    if (job := job_log.job) is not None and (record := records.get(job)) is not None and record.contract is not None:
        contract = await records.chain.read(job)
        may_be_lost = service.party.ledger.restores and (contract is None or contract.closed)
        if (
            may_be_lost
            and service.party.policy.is_group
            and (newest := await computed_checkpoint(records.data, job, record))
        ):
            return newest
    if job_log.ended:
        return None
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

"""Fetches and checks the checkpoints that paid claims have saved, and gathers their evaluations.

Each claim's checkpoints are held by its worker and by the jurors that approved it, whatever became of the contract.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

from ....protocol.errors import CyxError, TransientError
from ....protocol.limits.data import FROZEN_KEPT_S, RESULT_LEAST_BYTES_PER_S, STORED_MAX_BYTES
from ....protocol.messages.deal import ApprovedClaim, ClaimFile
from ....protocol.order import TrainOrder
from ....protocol.ports.machine import Blob
from ....protocol.saved_weights import HEAD_MAX_BYTES
from ....protocol.units import JobId, NodeId
from ...contract.instalments import read_claim
from ...contract.state_transfer import check_saved_blob
from ...data.service import DataService

KeepCheckpoint = Callable[[int, Blob, Blob], Awaitable[None]]
"""Takes a step, the order's program, and the checked checkpoint of that step."""


@dataclass(frozen=True, slots=True)
class PaidClaims:
    """Those of one contract for a training, the oldest first."""

    job: JobId
    worker: NodeId
    order: TrainOrder
    claims: Sequence[ApprovedClaim]

    def instalments(self) -> Iterator[tuple[int, ClaimFile, tuple[NodeId, ...]]]:
        """Each claim, with the steps that were done before it and the nodes that hold it."""
        first = self.order.first_step
        for approved in self.claims:
            claim = read_claim(approved.file)
            yield first, claim, (self.worker, *(NodeId(one.juror) for one in approved.approvals))
            first += claim.units


@dataclass(frozen=True, slots=True)
class SavedStates:
    """What a training with `eval_steps` or `save_steps` has brought beside the weights of its `last_step`."""

    order: TrainOrder
    last_step: int
    evaluations: Mapping[int, tuple[int, ...]]  # by step; scale 10^6, the loss first. They are the workers' word.
    checkpoints: Mapping[int, Blob]  # by step: see `protocol/saved_weights.py`. Each is checked.
    missing: Mapping[int, str]  # the steps of the others, each with the cause
    program: Blob = b""  # the order's, which names the tensors of the checkpoints

    @property
    def best_step(self) -> int | None:
        """If the order asks for it: the earliest step with the lowest validation loss whose weights are here."""
        steps = [step for step in (*self.checkpoints, self.last_step) if step in self.evaluations]
        return min(steps, key=lambda step: (self.evaluations[step][0], step)) if self.order.result and steps else None


async def prefetch_saved(data: DataService, contract: PaidClaims, known: set[int], keep: KeepCheckpoint | None) -> None:
    """While the job goes on, since holders may leave. `known` has the steps of earlier calls, and gets the new ones.
    `gather_saved` asks again for what is missing."""
    job = contract.job
    order = contract.order
    for first, claim, holders in contract.instalments():
        with suppress(CyxError):
            for step, cid in zip(order.saved_steps(first, claim.units), claim.saved, strict=False):
                await _bring(data, job, cid, holders, claim)
                if keep is not None and step not in known:
                    blob = await _checked(data, cid, claim, step - first)
                    await keep(
                        step, await data.lend(order.program, holders, job=job, most_bytes=STORED_MAX_BYTES), blob
                    )
                    known.add(step)


async def gather_saved(data: DataService, contracts: Sequence[PaidClaims]) -> SavedStates:
    """Of all contracts of a job. A checkpoint that nobody gives is reported, and never costs the result."""
    evaluations = dict[int, tuple[int, ...]]()
    checkpoints = dict[int, Blob]()
    missing = dict[int, str]()
    last_step = 0
    program = None
    for contract in contracts:
        for first, claim, holders in contract.instalments():
            last_step = first + claim.units
            cause = ""
            evaluations |= {one[0]: one[1:] for one in claim.evaluations if first < one[0] <= last_step}
            for step, cid in zip(contract.order.saved_steps(first, claim.units), claim.saved, strict=False):
                try:
                    if cause and data.store.size(cid) is None:  # the same holders would fail as slowly again
                        raise TransientError(cause)
                    await _bring(data, contract.job, cid, holders, claim)
                    blob = await _checked(data, cid, claim, step - first)
                    program = program or await data.lend(
                        contract.order.program, holders, job=contract.job, most_bytes=STORED_MAX_BYTES
                    )
                    checkpoints[step] = blob
                except CyxError as error:
                    missing[step] = cause = str(error)
    order = contracts[-1].order
    ordered = range(order.save_steps, last_step, order.save_steps) if order.save_steps else ()
    missing = {step: missing.get(step, "no paid claim has it") for step in ordered if step not in checkpoints}
    return SavedStates(order, last_step, evaluations, checkpoints, missing, program or b"")


async def _bring(data: DataService, job: JobId, cid: str, holders: Sequence[NodeId], claim: ClaimFile) -> None:
    """The store keeps it for as long as it has room."""
    most = claim.result_bytes + HEAD_MAX_BYTES
    await data.bring(cid, holders, job=job, most_bytes=most, least_bytes_per_s=RESULT_LEAST_BYTES_PER_S)
    data.store.spare(cid, data.wire.clock.unix_ms() + round(1_000 * FROZEN_KEPT_S))


async def _checked(data: DataService, cid: str, claim: ClaimFile, leaf: int) -> Blob:
    """Where it lies, so that a job's checkpoints take neither memory nor open files."""
    view = await data.store.view(cid)
    blob = await data.store.lend(cid)
    if view is None or blob is None:
        raise TransientError("it is damaged on this machine's disk")
    await check_saved_blob(view, claim, leaf)
    return blob

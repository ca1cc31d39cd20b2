"""Downloads and verifies the checkpoints of paid claims, and collects their validation metrics.

A claim's worker and approving jurors store its checkpoints, however the contract ends.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

from ....protocol.early_stopping import stopping_step
from ....protocol.errors import CyxError, TransientError
from ....protocol.limits.data import FROZEN_KEPT_S, RESULT_MIN_BYTES_PER_S, STORED_MAX_BYTES
from ....protocol.messages.deal import ApprovedClaim, ClaimFile
from ....protocol.order import TrainOrder
from ....protocol.ports.machine import Blob
from ....protocol.saved_weights import HEAD_MAX_BYTES
from ....protocol.units import JobId, NodeId
from ...contract.instalments import read_claim
from ...contract.state_transfer import check_saved_blob
from ...data.service import DataService

KeepCheckpoint = Callable[[int, Blob, Blob], Awaitable[None]]
"""Receives a step, the order's captured graph, and the verified checkpoint of that step."""


@dataclass(frozen=True, slots=True)
class PaidClaims:
    """The paid claims of one training contract, oldest first."""

    job: JobId
    worker: NodeId
    order: TrainOrder
    claims: Sequence[ApprovedClaim]

    def instalments(self) -> Iterator[tuple[int, ClaimFile, tuple[NodeId, ...]]]:
        """Yield (steps done before it, claim, nodes that store it) for each claim."""
        first_step = self.order.first_step
        for approved in self.claims:
            claim = read_claim(approved.file)
            yield first_step, claim, (self.worker, *(NodeId(approval.juror) for approval in approved.approvals))
            first_step += claim.units


@dataclass(frozen=True, slots=True)
class SavedStates:
    """The evaluations and intermediate checkpoints of a training job with `eval_steps` or `save_steps`."""

    order: TrainOrder
    last_step: int
    evaluations: Mapping[int, tuple[int, ...]]
    """The validation metrics by step, loss first and scaled by 10^6. Workers report them, and they are not verified."""
    checkpoints: Mapping[int, Blob]  # Verified checkpoints by step (see `protocol/saved_weights.py`).
    missing: Mapping[int, str]  # The reason for each missing checkpoint, by step.
    program: Blob = b""  # The order's captured graph, which names the checkpoints' tensors.

    @property
    def best_step(self) -> int | None:
        """The earliest available step with the lowest validation loss, if the order asks for the best checkpoint."""
        steps = [step for step in (*self.checkpoints, self.last_step) if step in self.evaluations]
        return min(steps, key=lambda step: (self.evaluations[step][0], step)) if self.order.result and steps else None

    def patience_mismatch(self, *, has_stopped_early: bool) -> str:
        """Return how the job's end contradicts `patience` and its workers' own evaluations, or an empty string."""
        order = self.order
        if not (order.patience and order.eval_steps):  # Claims have no evaluations by epoch.
            return ""
        losses = {step: metrics[0] for step, metrics in self.evaluations.items() if step % order.eval_steps == 0}
        expected_step = stopping_step(order.patience, losses)
        if expected_step is not None and expected_step < self.last_step:
            return f"the worker went on to step {self.last_step:,}, but `patience` ran out at step {expected_step:,}"
        if expected_step is None and has_stopped_early:
            return f"the worker stopped at step {self.last_step:,}, but its evaluations do not exhaust `patience`"
        return ""


async def prefetch_saved(
    data: DataService, contract: PaidClaims, delivered_steps: set[int], on_checkpoint: KeepCheckpoint | None
) -> None:
    """Download checkpoints while the job is still running, since their holders may leave later.

    Each step not yet in `delivered_steps` is passed to `on_checkpoint` and added to the set. `gather_saved` retries any
    failures.
    """
    job = contract.job
    order = contract.order
    for first_step, claim, holders in contract.instalments():
        with suppress(CyxError):
            for step, cid in zip(order.saved_steps(first_step, claim.units), claim.saved, strict=False):
                await _download(data, job, cid, holders, claim)
                if on_checkpoint is not None and step not in delivered_steps:
                    blob = await _verify_checkpoint(data, cid, claim, step - first_step)
                    await on_checkpoint(
                        step, await data.lend(order.program, holders, job=job, max_bytes=STORED_MAX_BYTES), blob
                    )
                    delivered_steps.add(step)


async def gather_saved(data: DataService, contracts: Sequence[PaidClaims]) -> SavedStates:
    """Collect the checkpoints and evaluations of all contracts. A missing checkpoint is reported, not raised."""
    evaluations = dict[int, tuple[int, ...]]()
    checkpoints = dict[int, Blob]()
    missing = dict[int, str]()
    last_step = 0
    program = None
    for contract in contracts:
        for first_step, claim, holders in contract.instalments():
            last_step = first_step + claim.units
            cause = ""
            evaluations |= {row[0]: row[1:] for row in claim.evaluations if first_step < row[0] <= last_step}
            for step, cid in zip(contract.order.saved_steps(first_step, claim.units), claim.saved, strict=False):
                try:
                    if cause and data.store.size(cid) is None:  # the same holders would fail as slowly again
                        raise TransientError(cause)
                    await _download(data, contract.job, cid, holders, claim)
                    blob = await _verify_checkpoint(data, cid, claim, step - first_step)
                    program = program or await data.lend(
                        contract.order.program, holders, job=contract.job, max_bytes=STORED_MAX_BYTES
                    )
                    checkpoints[step] = blob
                except CyxError as error:
                    missing[step] = cause = str(error)
    order = contracts[-1].order
    expected_steps = range(order.save_steps, last_step, order.save_steps) if order.save_steps else ()
    missing = {step: missing.get(step, "no paid claim has it") for step in expected_steps if step not in checkpoints}
    return SavedStates(order, last_step, evaluations, checkpoints, missing, program or b"")


async def _download(data: DataService, job: JobId, cid: str, holders: Sequence[NodeId], claim: ClaimFile) -> None:
    """Download a checkpoint, which the store then caches for as long as it has space."""
    max_bytes = claim.result_bytes + HEAD_MAX_BYTES
    await data.bring(cid, holders, job=job, max_bytes=max_bytes, min_bytes_per_s=RESULT_MIN_BYTES_PER_S)
    data.store.spare(cid, data.wire.clock.unix_ms() + round(1_000 * FROZEN_KEPT_S))


async def _verify_checkpoint(data: DataService, cid: str, claim: ClaimFile, leaf: int) -> Blob:
    """Verify a stored checkpoint, and return a reference to it that holds neither memory nor an open file."""
    view = await data.store.view(cid)
    blob = await data.store.lend(cid)
    if view is None or blob is None:
        raise TransientError("it is damaged on this machine's disk")
    await check_saved_blob(view, claim, leaf)
    return blob

"""Ends a job for its buyer, with its result, checkpoints and receipt, or leaves it open for the buyer's decision."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

import trio

from ...protocol.contract.accounts import NO_DIGEST, Contract
from ...protocol.early_stopping import MISCOUNTED
from ...protocol.errors import CauseCode, ContractUndone, CyxError, TransientError, fix_of
from ...protocol.job_kinds import traits
from ...protocol.limits.deal import RECEIVED_TIMEOUT_S, UNFETCHED_KEPT_MS
from ...protocol.limits.job import CLOSING_TIMEOUT_S
from ...protocol.limits.shared import STATE_MAX_BYTES
from ...protocol.messages.trade import Reason
from ...protocol.order import AnyOrder, TrainOrder, decode_order
from ...protocol.problems import Problem
from ...protocol.units import Buffer, parse_id
from ..contract.events import Kept, Reached
from ..contract.instalments import read_claim
from ..contract.stage_facts import StageFacts, problem_facts, stage_detail
from .auction.effects import Unsold
from .funds import Funds
from .job import Job
from .log.blocker import DELAY_CAUSES, PAYMENT_CAUSES, Blocker, BlockerCause, JobPaused, JobStopped
from .log.job_log import set_unsaved
from .log.phases import JobPhase, Outcome
from .purchase.checkpoints import PaidWork, ResultUnavailable, Save
from .purchase.purchase import Purchase
from .purchase.purchases import Purchases
from .purchase.saved_states import PaidClaims, SavedStates, gather_saved
from .quote import Quote
from .receipts import ReceiptLog, record_payment
from .recorder import JobRecorder
from .request import JobResult
from .result_release import release_result

SaveFiles = Callable[[JobResult], None]
UNVERIFIABLE_FIX = 'order it with precision="float32" or a lower learning rate'


def jury_blocker(quote: Quote, unsold: Unsold) -> Blocker | None:
    """Return the blocker of a job that has begun with a jury, if nodes have now declined it for lack of jurors."""
    if quote.has_decided_jury and quote.request.terms.min_jury and Reason.ROLL in unsold.reasons.values():
        return Blocker.of(BlockerCause.AWAITING_JURY, "it began with a jury, and keeps it")
    return None


def ask_buyer(job: Job, blocker: Blocker) -> JobStopped:
    """Log that a job needs its buyer's decision, and return the error that lists the choices."""
    job.recorder.set_blocker(blocker)
    return JobStopped(str(blocker), field="job", fix="; or ".join(blocker.choices(job.log.name)))


def cancel_pending(job: str, blocker: Blocker) -> JobPaused:
    """Return the error for a cancelled job whose computed work cannot be claimed yet."""
    cause = f"it is {blocker.cause} ({blocker.detail})" if blocker.cause in DELAY_CAUSES else str(blocker)
    acceptance = f"take it unverified with cyxnode job accept {job}, or " if blocker.cause in PAYMENT_CAUSES else ""
    fix = f"{acceptance}run cyxnode job result {job} later"
    return JobPaused(f"is cancelled, and its worker keeps the computed work, but {cause}", field="job", fix=fix)


@dataclass(frozen=True, slots=True)
class JobEnding:
    """The final steps of one job."""

    job: Job
    purchases: Purchases
    funds: Funds
    save: Save
    save_files: SaveFiles | None = None  # Writes the result, its checkpoints and its receipt durably.

    @property
    def recorder(self) -> JobRecorder:
        return self.job.recorder

    @property
    def receipts(self) -> ReceiptLog:
        return ReceiptLog(self.recorder, self.purchases.chain, self.purchases.records.data.store)

    async def release(self, contract: Contract) -> None:
        """Try to reclaim a closed contract's rent. If this fails, a later command with the same wallet does it.

        A worker gives up its result once the account is gone, so this does nothing until the files are saved.
        """
        if not contract.closed or (contract.result != NO_DIGEST and self.job.log.is_unsaved):
            return
        with trio.move_on_after(CLOSING_TIMEOUT_S), suppress(TransientError):
            await self.funds.bookkeeper.release(contract)

    async def record_stage(self, work: PaidWork) -> None:
        """Store the evidence and the metrics of a contract after which another worker continues."""
        await record_payment(self.recorder, self.funds.ledger, work.contract)
        if isinstance(order := decode_order(work.order), TrainOrder) and order.save_steps:
            self._set_unsaved(is_unsaved=True)
        self.receipts.add(work)
        self._fill_curve(work)

    async def conclude(self, purchase: Purchase, work: PaidWork) -> JobResult:
        """Finish a job whose result was delivered, and return the result with its receipt and costs."""
        recorder = self.recorder
        with trio.move_on_after(CLOSING_TIMEOUT_S):
            await purchase.ended.wait()
        if not purchase.ended.is_set():
            recorder.warn("the result is saved and paid; the worker has not closed the contract yet")
        self.funds.bookkeeper.see(purchase.contract)
        await record_payment(recorder, self.funds.ledger, work.contract)
        self._fill_curve(work)
        order = decode_order(work.order)
        saved = await self._gather_saved(order, work.paid_claims)
        is_early_stop = work.has_stopped_early
        if saved is not None and (mismatch := saved.patience_mismatch(has_stopped_early=is_early_stop)):
            recorder.warn(mismatch)
        shortcoming = work.claim.ended or ("" if work.is_last else "the buyer cancelled")
        if is_early_stop:
            is_early_stop = not work.has_miscounted
            shortcoming = str(work.claim.plateau) if is_early_stop else MISCOUNTED
        elif shortcoming and (stop := self.job.stop) is not None and stop.outcome is Outcome.STOPPED_EARLY:
            is_early_stop, shortcoming = True, stop.reason
        is_too_late = traits(order.kind).counts_seconds and not shortcoming  # The script had ended before the cancel.
        stage = "cancelled" if self.job.stop is not None and not is_too_late else "completed"
        if not shortcoming:
            outcome = Outcome.COMPLETED
        elif is_early_stop:
            outcome = Outcome.STOPPED_EARLY
        else:
            outcome = Outcome.CANCELLED if self.job.stop is not None else Outcome.FAILED
        fix = "" if is_early_stop else fix_of(work.claim.ended)
        facts = problem_facts(Problem(shortcoming, fix)) if shortcoming else StageFacts(is_accepted=True)
        done_units = order.before + work.units
        self._set_unsaved(is_unsaved=True)
        recorder.emit(Reached.of(stage, facts, complete=not shortcoming, outcome=outcome, done_units=done_units))
        job_result = recorder.result()
        self.job.end()
        job_result = _with_outputs(job_result, work.result, self.receipts.receipt(work), saved)
        self._keep_for_summary(work, job_result.receipt)
        self._save_files(job_result)
        if purchase.contract.closed:
            await self.release(purchase.contract)
            if not (traits(order.kind).runs_buyers_code or (saved and saved.missing)):  # A script's files come later.
                await self._report_received(purchase.contract)
        return await self.funds.accounted(recorder, job_result)

    def _save_files(self, job_result: JobResult) -> None:
        if self.save_files is not None:
            self.save_files(job_result)
        self._set_unsaved(is_unsaved=bool(job_result.saved and job_result.saved.missing))

    def _set_unsaved(self, *, is_unsaved: bool) -> None:
        self.job.log.is_unsaved = is_unsaved
        set_unsaved(self.recorder.journal, self.job.log.number, is_unsaved=is_unsaved)

    async def _report_received(self, contract: Contract) -> None:
        """Tell a connected worker that it need not keep the result. Any other learns it from the chain."""
        wire = self.purchases.chain.party.wire
        if contract.worker in wire.transport.connected():
            with trio.move_on_after(RECEIVED_TIMEOUT_S), suppress(CyxError):
                await release_result(wire, contract.worker, contract.job)

    async def _gather_saved(self, order: AnyOrder, last: PaidClaims | None = None) -> SavedStates | None:
        """Collect the saved checkpoints of the contracts before `order`, and of the `last` contract, which ran it."""
        if not isinstance(order, TrainOrder) or not order.has_intervals:
            return None
        contracts = self.receipts.paid_before(order.before) + ([last] if last else [])
        saved = await gather_saved(self.purchases.records.data, contracts)
        self.recorder.note_saved(saved)
        return saved

    def _fill_curve(self, work: PaidWork) -> None:
        if isinstance(order := decode_order(work.order), TrainOrder):
            self.recorder.fill_curve(order.before, (read_claim(claim.file) for claim in work.claims))

    def _keep_for_summary(self, work: PaidWork, receipt: dict[str, Any] | None) -> None:
        """Log the last claim and all approving jurors for the job summary. Their signatures are in the receipt."""
        job_log = self.recorder.job_log
        juror_ids = (receipt or {}).get("verified_by", ())
        if "claim" not in job_log.evidence:
            self.recorder.emit(Kept("claim", work.claims[-1].file))
        for juror in sorted({*work.contract.signers, *(parse_id(juror_id, field="juror") for juror_id in juror_ids)}):
            if juror not in job_log.opinions:
                self.recorder.emit(Kept("opinion", b"", by=juror))

    async def end_unsold(self, unsold: Unsold) -> JobResult:
        """End a job that no node takes. Raises JobPaused if it stays open, because its buyer has a choice."""
        job = self.job
        plan = job.plan
        problem = replace(unsold, fix="").problem if plan.failed_contracts or plan.was_evicted else unsold.problem
        if job.stop is not None:
            return await self.end_early("cancelled", problem)
        if plan.cause:
            cause = plan.inconclusive[-1] if plan.inconclusive else plan.cause
            code = CauseCode.EVICTED if plan.was_evicted else CauseCode.WORKER_LEFT
            problem = problem.after(f"{cause}; no other worker accepts the job", code)
        if job.is_resumable and (blocker := jury_blocker(plan.quote, unsold)) is not None:
            raise ask_buyer(job, blocker).caused_by(*unsold.cause_codes)
        if plan.failed_contracts:
            raise ask_buyer(job, Blocker.of(BlockerCause.STOPPED, problem.text)).caused_by(*problem.cause_codes)
        if job.has_paid_work:
            done_units = plan.request.order.before
            facts = problem_facts(problem, done_units, done_units + plan.request.units)
            self.recorder.emit(Reached.of("paused", facts))
            name = job.log.name
            fix = f"cyxnode job result {name} resubmits the rest; cyxnode job cancel {name} keeps the partial result"
            raise JobPaused(stage_detail("paused", facts), field="job", fix=fix).caused_by(*facts.cause_codes)
        if job.log.phase is JobPhase.DRAFT:
            self.recorder.stage("announced", "to nobody")
        return await self.end_early("unsold", problem)

    async def end_if_final(self, error: CyxError, purchase: Purchase | None) -> JobResult:
        """End a job after an error that nothing can mend, and raise one after which it can be resumed."""
        job = self.job
        if isinstance(error, ContractUndone):
            if purchase is not None and purchase.work is not None:
                await self.save(purchase.work.result)
                job.end()  # The result of an earlier contract must not replace these weights.
            return await self.end_early("failed", Problem.of(error))
        is_expired = self.recorder.clock.unix_ms() >= (job.log.deadline_ms or 0) + UNFETCHED_KEPT_MS
        if isinstance(error, ResultUnavailable) and is_expired:
            return await self.end_early("failed", Problem(f"after a year, {error.message}"))
        raise error

    async def end_early(self, stage: str, problem: Problem) -> JobResult:
        """Finish an incomplete job, and return the result of its last paid instalment if there is one.

        A job that was told to stop ends as cancelled, whatever the `stage`.
        """
        recorder = self.recorder
        job = self.job
        stage = stage if job.stop is None else "cancelled"
        problem = problem if job.timeout is None else Problem.of(job.timeout)
        plan = job.plan if job.is_resumable else None
        partial_result = await self.receipts.last_result(plan.request.order.before) if plan is not None else None
        saved = None
        done_units = 0
        facts = problem_facts(problem)
        if plan is not None and partial_result is not None:
            await self.save(partial_result[0])
            saved = await self._gather_saved(plan.request.order)
            done_units = plan.request.order.before
            facts = problem_facts(problem, done_units, done_units + plan.request.units)
        outcome = Outcome(stage)
        if partial_result is not None and (stop := job.stop) is not None and stop.outcome is Outcome.STOPPED_EARLY:
            outcome, facts = stop.outcome, problem_facts(Problem(stop.reason))
        if job.timeout is not None and partial_result is None:
            outcome = Outcome.UNSOLD
        recorder.emit(Reached.of(stage, facts, outcome=outcome, done_units=done_units))
        job_result = recorder.result()
        self.job.end()
        if partial_result is not None:
            job_result = _with_outputs(job_result, *partial_result, saved)
            self._save_files(job_result)
        return await self.funds.accounted(recorder, job_result)


def _with_outputs(
    job_result: JobResult, result: Buffer, receipt: dict[str, Any] | None, saved: SavedStates | None
) -> JobResult:
    result = bytes(result) if len(result) <= STATE_MAX_BYTES else result
    return replace(job_result, result=result, receipt=receipt, saved=saved)

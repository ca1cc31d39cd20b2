"""Ends a job for its buyer: gathers result, checkpoints and receipt, and takes back the contract's rent."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

import trio

from ...protocol.contract.accounts import Contract
from ...protocol.errors import TransientError
from ...protocol.limits.job import CLOSING_TIMEOUT_S
from ...protocol.limits.shared import STATE_MAX_BYTES
from ...protocol.order import AnyOrder, TrainOrder, decode_order
from ...protocol.phrases.refusals import sent_fix
from ...protocol.problems import Problem
from ...protocol.units import Buffer, parse_id
from ..contract.events import Kept, Reached
from ..contract.instalments import read_claim
from ..contract.stage_facts import StageFacts, problem_facts
from .funds import Funds
from .log.phases import EARLY_STOP, Outcome
from .plan import JobPlan, end_plan
from .purchase.checkpoints import PaidWork, Save
from .purchase.purchase import Purchase
from .purchase.purchases import Purchases
from .purchase.saved_states import PaidClaims, SavedStates, gather_saved
from .receipts import ReceiptLog, record_payment
from .recorder import JobRecorder
from .request import JobResult


@dataclass(frozen=True, slots=True)
class JobEnding:
    """The final steps of one job."""

    purchases: Purchases
    funds: Funds
    recorder: JobRecorder
    save: Save
    is_cancelled: Callable[[], bool]
    has_timed_out: bool  # The job was cancelled because it had not started within its `wait`.

    @property
    def _early_stop_reason(self) -> str:
        return self.recorder.job_log.details.get(EARLY_STOP, "")

    @property
    def receipts(self) -> ReceiptLog:
        return ReceiptLog(self.recorder, self.purchases.chain, self.purchases.records.data.store)

    async def release(self, contract: Contract) -> None:
        """Try to reclaim a closed contract's rent. If this fails, a later command with the same wallet does it."""
        if not contract.closed:
            return
        with trio.move_on_after(CLOSING_TIMEOUT_S), suppress(TransientError):
            await self.funds.bookkeeper.release(contract)

    async def conclude(self, purchase: Purchase, work: PaidWork) -> JobResult:
        """Finish a job whose result was delivered, and return the result with its receipt and costs."""
        recorder = self.recorder
        with trio.move_on_after(CLOSING_TIMEOUT_S):
            await purchase.ended.wait()
        if not purchase.ended.is_set():
            recorder.warn("the result is saved and paid; the worker has not closed the contract yet")
        self.funds.bookkeeper.see(purchase.contract)
        await record_payment(recorder, self.funds.ledger, work.contract)
        self.fill_curve(work)
        order = decode_order(work.order)
        saved = await self._gather_saved(order, work.paid_claims)
        shortcoming = self._early_stop_reason or work.claim.ended or ("" if work.is_last else "the buyer cancelled")
        stage = "cancelled" if self.is_cancelled() else "completed"
        if not shortcoming:
            outcome = Outcome.COMPLETED
        elif self._early_stop_reason:
            outcome = Outcome.STOPPED_EARLY
        else:
            outcome = Outcome.CANCELLED if self.is_cancelled() else Outcome.FAILED
        fix = "" if self._early_stop_reason else sent_fix(work.claim.ended)
        facts = problem_facts(Problem(shortcoming, fix)) if shortcoming else StageFacts(is_accepted=True)
        done_units = order.before + work.units
        recorder.emit(Reached.of(stage, facts, complete=not shortcoming, outcome=outcome, done_units=done_units))
        job_result = recorder.result()
        end_plan(recorder.journal, recorder.job_log.number)
        job_result = _with_outputs(job_result, work.result, self.receipts.receipt(work), saved)
        self._keep_for_summary(work, job_result.receipt)
        if purchase.contract.closed:
            await self.release(purchase.contract)
        return await self.funds.accounted(recorder, job_result)

    async def _gather_saved(self, order: AnyOrder, last: PaidClaims | None = None) -> SavedStates | None:
        """Collect the saved checkpoints of the contracts before `order`, and of the `last` contract, which ran it."""
        if not isinstance(order, TrainOrder) or not order.has_intervals:
            return None
        contracts = self.receipts.paid_before(order.before) + ([last] if last else [])
        saved = await gather_saved(self.purchases.records.data, contracts)
        self.recorder.note_saved(saved)
        return saved

    def fill_curve(self, work: PaidWork) -> None:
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

    async def end_early(self, plan: JobPlan | None, stage: str, problem: Problem) -> JobResult:
        """Finish an incomplete job, and return the result of its last paid instalment if there is one."""
        recorder = self.recorder
        partial_result = await self.receipts.last_result(plan.request.order.before) if plan is not None else None
        saved = None
        done_units = 0
        facts = problem_facts(problem)
        if plan is not None and partial_result is not None:
            await self.save(partial_result[0])
            saved = await self._gather_saved(plan.request.order)
            done_units = plan.request.order.before
            if self._early_stop_reason:
                facts = problem_facts(Problem(self._early_stop_reason))
            else:
                facts = problem_facts(problem, done_units, done_units + plan.request.units)
        outcome = Outcome(stage)
        if outcome is Outcome.CANCELLED and self._early_stop_reason:
            outcome = Outcome.FAILED if partial_result is None else Outcome.STOPPED_EARLY
        elif self.has_timed_out and partial_result is None:
            outcome = Outcome.UNSOLD
        recorder.emit(Reached.of(stage, facts, outcome=outcome, done_units=done_units))
        job_result = recorder.result()
        end_plan(recorder.journal, recorder.job_log.number)
        return await self.funds.accounted(
            recorder, job_result if partial_result is None else _with_outputs(job_result, *partial_result, saved)
        )


def _with_outputs(
    job_result: JobResult, result: Buffer, receipt: dict[str, Any] | None, saved: SavedStates | None
) -> JobResult:
    result = bytes(result) if len(result) <= STATE_MAX_BYTES else result
    return replace(job_result, result=result, receipt=receipt, saved=saved)

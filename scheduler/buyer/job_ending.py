"""Ends a job for its buyer: gathers result, checkpoints and receipt, and takes back the contract's rent."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

import trio

from ...protocol.contract.accounts import Contract
from ...protocol.errors import TransientError
from ...protocol.limits.job import ENDED_WITHIN_S
from ...protocol.limits.shared import STATE_MAX_BYTES
from ...protocol.order import AnyOrder, TrainOrder, decode_order
from ...protocol.units import Buffer, parse_id
from ..contract.events import Kept, Reached, clipped
from ..contract.instalments import read_claim
from .funds import Funds
from .plan import JobPlan, end_plan
from .purchase.checkpoints import PaidWork, Save
from .purchase.purchase import Purchase
from .purchase.purchases import Purchases
from .purchase.saved_states import PaidClaims, SavedStates, gather_saved
from .receipts import ReceiptLog
from .recorder import JobRecorder
from .request import JobResult


@dataclass(frozen=True, slots=True)
class JobEnding:
    """`why_learnt` is empty unless early stopping has ended the job."""

    purchases: Purchases
    funds: Funds
    record: JobRecorder
    save: Save
    is_cancelled: Callable[[], bool]
    why_learnt: Callable[[], str]

    @property
    def receipts(self) -> ReceiptLog:
        return ReceiptLog(self.record, self.purchases.chain, self.purchases.records.data.store)

    async def release(self, closed: Contract) -> None:
        """Any later command of the wallet does it if this fails."""
        with trio.move_on_after(ENDED_WITHIN_S), suppress(TransientError):
            await self.funds.books.release(closed)

    async def conclude(self, purchase: Purchase, work: PaidWork) -> JobResult:
        """With the result that was delivered."""
        record = self.record
        with trio.move_on_after(ENDED_WITHIN_S):
            await purchase.ended.wait()
        if not purchase.ended.is_set():
            record.trouble("the result is saved and paid; the worker has not closed the contract yet")
        self.fill_curve(work)
        saved = await self._gather_saved(decode_order(work.order), work.paid_claims)
        shortcoming = self.why_learnt() or work.claim.ended
        stage = "cancelled" if self.is_cancelled() else "completed"
        record.tell(Reached(stage, clipped(shortcoming or "accepted and paid"), complete=not shortcoming))
        ended = record.result()
        end_plan(record.journal, record.told.number)
        ended = _bringing(ended, work.result, self.receipts.receipt(work), saved)
        self._keep_for_summary(work, ended.receipt)
        if purchase.contract.closed:
            await self.release(purchase.contract)
        return await self.funds.accounted(record, ended)

    async def _gather_saved(self, order: AnyOrder, last: PaidClaims | None = None) -> SavedStates | None:
        """Of the contracts before `order`, and of the `last` one, which had that order."""
        if not isinstance(order, TrainOrder) or not order.has_intervals:
            return None
        contracts = self.receipts.paid_before(order.before) + ([last] if last else [])
        saved = await gather_saved(self.purchases.records.data, contracts)
        self.record.note_saved(saved)
        return saved

    def fill_curve(self, work: PaidWork) -> None:
        if isinstance(order := decode_order(work.order), TrainOrder):
            self.record.fill_curve(order.before, (read_claim(one.file) for one in work.claims))

    def _keep_for_summary(self, work: PaidWork, receipt: dict[str, Any] | None) -> None:
        """The last claim, and who has approved any instalment. Their signatures are in the receipt."""
        told = self.record.told
        named = (receipt or {}).get("verified_by", ())
        if "claim" not in told.evidence:
            self.record.tell(Kept("claim", work.claims[-1].file))
        for juror in sorted({*work.contract.signers, *(parse_id(one, field="juror") for one in named)}):
            if juror not in told.opinions:
                self.record.tell(Kept("opinion", b"", by=juror))

    async def end_early(self, plan: JobPlan | None, stage: str, why: str) -> JobResult:
        """With the result of the last instalment that was paid, if there is one."""
        record = self.record
        done = await self.receipts.last_result(plan.request.order.before) if plan is not None else None
        saved = None
        if plan is not None and done is not None:
            await self.save(done[0])
            saved = await self._gather_saved(plan.request.order)
            before = plan.request.order.before
            why = self.why_learnt() or f"{before} of {before + plan.request.units} units are done: {why}"
        ended = record.result(stage, why)
        end_plan(record.journal, record.told.number)
        return await self.funds.accounted(record, ended if done is None else _bringing(ended, *done, saved))


def _bringing(ended: JobResult, result: Buffer, receipt: dict[str, Any] | None, saved: SavedStates | None) -> JobResult:
    result = bytes(result) if len(result) <= STATE_MAX_BYTES else result
    return replace(ended, result=result, receipt=receipt, saved=saved)

"""Records the jobs that a node works on, with their progress and the curves of their metrics."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Literal

import trio
from msgspec.structs import replace

from ..protocol.bounded_dict import BoundedDict
from ..protocol.contract.accounts import Contract
from ..protocol.contract.money import claim_price, deposit
from ..protocol.limits.shared import MICRO
from ..protocol.messages.deal import Progress
from ..protocol.order import AnswerOrder, PredictOrder, TrainOrder, decode_order
from ..protocol.units import JobId, base58
from ..scheduler.contract.events import PAID, JobEvent, Paid, Reached, Troubled
from ..scheduler.contract.training_metrics import TrainingMetrics
from ..scheduler.node import Node
from ..scheduler.worker.contract_run import ContractRun
from .earnings import blocking, now_ms
from .record import EarningsRecord
from .status import ClaimRow, JobRow, OpenContract

JOBS_FOLLOWED_MAX = 256
EVENTS_MAX = 12


@dataclass(slots=True)
class WorkedJobs:
    """`hear` only changes memory, since it runs on the node's event loop; `save` writes what has changed."""

    node: Node
    _rows: BoundedDict[JobId, tuple[JobRow, TrainingMetrics]] = field(
        default_factory=lambda: BoundedDict(JOBS_FOLLOWED_MAX)
    )
    _obstacles: BoundedDict[JobId, tuple[int, str]] = field(default_factory=lambda: BoundedDict(JOBS_FOLLOWED_MAX))
    """How many claims a contract had when its next one was held up, and by what."""
    _changed: set[JobId] = field(default_factory=set)
    _saving: trio.Lock = field(default_factory=trio.Lock)

    def hear(self, job: JobId, news: JobEvent | Progress) -> None:
        """See `ContractWatcher.tell`."""
        if (run := self.node.worker.runs.get(job)) is None:
            return
        row, metrics = self._rows.get(job) or (self._new_row(run.contract), TrainingMetrics())
        match news:
            case Progress():
                for moment in news.moments:
                    metrics = metrics.after(news, moment, run.progress.metric_names or ("loss",))
                share = news.moments[-1].progress_ppm / MICRO
                row = replace(row, progress=share, metrics=metrics.named(ended=False))
                row = replace(row, curve=metrics.curve, charts=metrics.charts())
            case Reached(stage="worked"):
                row = _with_event(row, f"computed {news.detail}")
            case Reached(stage="gave up"):
                row = _with_event(replace(row, reason=news.detail), f"gave up: {news.detail}")
            case Reached(stage="waiting to claim"):
                self._obstacles[job] = run.contract.claims, news.detail
                row = _with_event(row, f"{news.stage}: {news.detail}")
            case Reached():
                row = _with_event(row, f"{news.stage}: {news.detail}")
            case Troubled():
                row = _with_event(row, news.detail)
            case Paid():
                status = "paid" if news.ending == PAID else "not paid"
                row = _with_event(replace(row, status=status, ended_at_ms=now_ms()), status)
        self._rows[job] = replace(row, paid_units=run.contract.paid_units), metrics
        self._changed.add(job)

    async def save(self, record: EarningsRecord, account: int) -> None:
        """Returns once the record has all that was heard before the call. Raises LocalError; those rows are then
        written by the next call."""
        async with self._saving:
            changed = self._changed.intersection(self._rows)
            self._changed = set()
            try:
                if changed:
                    await blocking(record.put_jobs, account, [self._rows[job][0] for job in changed])
            except BaseException:
                self._changed |= changed
                raise

    def open_contracts(self) -> dict[str, OpenContract]:
        return {base58(job): self._open_contract(run) for job, run in self.node.worker.runs.items()}

    def _open_contract(self, run: ContractRun) -> OpenContract:
        """The next instalment is computed while a claim is verified."""
        contract = run.contract
        claim = run.contract.claim
        shown = None
        claims, obstacle = self._obstacles.get(run.job, (0, ""))
        reason = f"waiting to claim: {obstacle}" if obstacle and claims == contract.claims else ""
        status: Literal["running", "verifying", "waiting"] = "waiting" if reason else "running"
        if claim is not None:
            price = claim_price(contract.terms, contract.paid_units, claim.units)
            locked = deposit(contract.terms, price, self.node.chain.config)
            shown = ClaimRow(number=claim.number, units=claim.units, jurors=len(claim.jury), deposit_micro_cyx=locked)
            if not reason and not run.is_computing:
                status = "verifying"
                reason = "waiting for the jurors' approvals" if claim.jury else "waiting for jurors to be selected"
        waits_for = (
            f"its next claim to be possible: {obstacle}" if status == "waiting" else reason.removeprefix("waiting for ")
        )
        if run.runner.is_moving:
            status = "waiting"
            reason = "moving to another slot"
            waits_for = "another slot"
        return OpenContract(
            status=status, reason=reason, waits_for=waits_for, paid_units=contract.paid_units, claim=shown
        )

    def _new_row(self, contract: Contract) -> JobRow:
        kind = ""
        what = f"job of {contract.terms.units} steps"
        record = self.node.records.get(contract.job)
        if record is not None and record.order:  # after a crash the order may still have to be fetched
            order = decode_order(record.order)
            kind = order.kind
            if isinstance(order, TrainOrder):
                what = f"training of {order.units} step{'s' * (order.units != 1)}"
            elif isinstance(order, PredictOrder):
                what = f"predictions for {order.units} batch{'es' * (order.units != 1)}"
            elif isinstance(order, AnswerOrder):
                what = f"inference for {order.units} prompt{'s' * (order.units != 1)}"
        return JobRow(
            job_id=base58(contract.job),
            role="worked",
            kind=kind,
            what=what,
            status="running",
            peer=base58(contract.requester),
            started_at_ms=now_ms(),
            price_micro_cyx=contract.terms.price,
            units=contract.terms.units,
        )


def _with_event(row: JobRow, text: str) -> JobRow:
    return replace(row, events=(*row.events, (now_ms(), text))[-EVENTS_MAX:])

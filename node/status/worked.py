"""Records the jobs that a node works on, with their progress and the curves of their metrics."""

from __future__ import annotations

from dataclasses import dataclass, field

import trio
from msgspec.structs import replace

from ...protocol.bounded_dict import BoundedDict
from ...protocol.causes import shortened
from ...protocol.contract.accounts import Contract
from ...protocol.contract.money import claim_price, deposit
from ...protocol.job_kinds import kind_of_pool, traits
from ...protocol.limits.shared import MICRO
from ...protocol.messages.deal import Progress
from ...protocol.messages.queue import QueueEntry, QueueState
from ...protocol.order import AnswerOrder, PredictOrder, TrainOrder, decode_order
from ...protocol.units import JobId, base58
from ...scheduler.contract.events import PAID, JobEvent, Paid, Reached, Troubled
from ...scheduler.contract.training_metrics import TrainingMetrics
from ...scheduler.node import Node
from ...scheduler.worker.contract_run import ContractRun
from .earnings import now_ms, run_in_thread
from .record import EarningsRecord
from .status import ClaimRow, JobRow, OpenContract

JOBS_FOLLOWED_MAX = 256
EVENTS_MAX = 12
TITLE_MAX_CHARS = 80
_WAITS: dict[QueueState, tuple[str, str]] = {
    "downloading": ("its weights", ""),
    "queued": ("a free slot", ""),
    "paused": ("the end of a pause", ""),
    "no jurors": ("jurors", ""),
    "no funds": ("its next claim to be possible", ""),
    "refused": ("its buyer to accept the refused claim or to give notice", "claim refused: "),
    "closed": ("the chain to close its contract", "gave up: "),
}
"""What a contract waits for in each state in which it neither computes nor is verified, and its reason's prefix."""


@dataclass(slots=True)
class WorkedJobs:
    """The rows of the jobs that a node works on.

    `on_event` only updates memory, because it runs on the node's event loop. `save` writes the changed rows.
    """

    node: Node
    _rows: BoundedDict[JobId, tuple[JobRow, TrainingMetrics]] = field(
        default_factory=lambda: BoundedDict(JOBS_FOLLOWED_MAX)
    )
    _changed: set[JobId] = field(default_factory=set)
    _saving: trio.Lock = field(default_factory=trio.Lock)

    def on_event(self, job: JobId, event: JobEvent | Progress) -> None:
        """Update a job's row with an event from the `ContractWatcher`."""
        run = self.node.worker.runs.get(job)
        if run is None:
            return
        row, metrics = self._rows.get(job) or (self._new_row(run.contract), TrainingMetrics())
        match event:
            case Progress() if traits(row.kind).counts_seconds:
                pass  # A share of the time limit says nothing about the script's progress.
            case Progress():
                for moment in event.moments:
                    metrics = metrics.after(event, moment, run.progress.metric_names or ("loss",))
                progress = event.moments[-1].progress_ppm / MICRO
                row = replace(row, progress=progress, metrics=metrics.named(ended=False))
                row = replace(row, curve=metrics.curve, charts=metrics.charts())
            case Reached(stage="worked"):
                row = _with_event(row, f"computed {event.detail}")
            case Reached(stage="gave up"):
                row = _with_event(replace(row, reason=event.detail), f"gave up: {event.detail}")
            case Reached():
                row = _with_event(row, f"{event.stage}: {event.detail}")
            case Troubled():
                row = _with_event(row, event.detail)
            case Paid():
                status = "paid" if event.ending == PAID else "not paid"
                row = _with_event(replace(row, status=status, ended_at_ms=now_ms()), status)
        self._rows[job] = replace(row, paid_units=run.contract.paid_units), metrics
        self._changed.add(job)

    async def save(self, record: EarningsRecord, account: int) -> None:
        """Write all changes made before this call. If that raises LocalError, the next call writes them."""
        async with self._saving:
            changed = self._changed.intersection(self._rows)
            self._changed = set()
            try:
                if changed:
                    await run_in_thread(record.put_jobs, account, [self._rows[job][0] for job in changed])
            except BaseException:
                self._changed |= changed
                raise

    def open_contracts(self) -> dict[str, OpenContract]:
        entries = {job: self.node.listing.entry_of(job) for job in self.node.worker.runs}
        return {base58(job): self._open_contract(run, entries[job]) for job, run in self.node.worker.runs.items()}

    def _open_contract(self, run: ContractRun, entry: QueueEntry | None) -> OpenContract:
        """Describe a contract by its queue entry. It counts as running if it computes while a claim is verified."""
        contract = run.contract
        claim = contract.claim
        row = OpenContract(status="running", paid_units=contract.paid_units)
        if claim is not None:
            price = claim_price(contract.terms, contract.paid_units, claim.units)
            locked = deposit(contract.terms, price, self.node.chain.config)
            claim_row = ClaimRow(
                number=claim.number, units=claim.units, jurors=len(claim.jury), deposit_micro_cyx=locked
            )
            row = replace(row, claim=claim_row)
        if entry is None:
            return row
        if entry.state in _WAITS:
            waits_for, prefix = _WAITS[entry.state]
            reason = prefix + entry.reason or f"waiting for {waits_for}"
            waits_for = f"{waits_for}: {entry.reason}" if entry.reason else waits_for
            return replace(row, status="waiting", reason=reason, waits_for=waits_for)
        if claim is not None and not run.is_computing:
            waits_for = "the jurors' approvals" if claim.jury else "jurors to be selected"
            return replace(row, status="verifying", reason=f"waiting for {waits_for}", waits_for=waits_for)
        return replace(row, reason=entry.reason)

    def _new_row(self, contract: Contract) -> JobRow:
        kind = kind_of_pool(contract.terms.pool) or ""
        description = kind or f"job of {contract.terms.units} steps"
        record = self.node.records.get(contract.job)
        if record is not None and record.order:  # after a crash the order may still have to be fetched
            order = decode_order(record.order)
            kind = order.kind
            if isinstance(order, TrainOrder):
                description = f"training of {order.units} step{'s' * (order.units != 1)}"
            elif isinstance(order, PredictOrder):
                description = f"predictions for {order.units} batch{'es' * (order.units != 1)}"
            elif isinstance(order, AnswerOrder):
                description = f"inference for {order.units} prompt{'s' * (order.units != 1)}"
            elif order.title:
                description = f"{kind} {shortened(order.title, TITLE_MAX_CHARS)}"
        if traits(kind).runs_buyers_code and (buyer := self.node.chain.party.wire.members.home_of(contract.requester)):
            description = f"{buyer}'s {description}"
        return JobRow(
            job_id=base58(contract.job),
            role="worked",
            kind=kind,
            what=description,
            status="running",
            peer=base58(contract.requester),
            started_at_ms=now_ms(),
            price_micro_cyx=contract.terms.price,
            units=contract.terms.units,
        )


def _with_event(row: JobRow, text: str) -> JobRow:
    return replace(row, events=(*row.events, (now_ms(), text))[-EVENTS_MAX:])

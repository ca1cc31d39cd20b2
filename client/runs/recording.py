"""Adds to a run's record what only the driver knows. The session that follows a job records its stages and metrics."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

import msgspec
import structlog

from ...prepare.datasets.eval_cases import CLASSES_DOCUMENT, TRAINED_DOCUMENT
from ...prepare.finetuning.adapter_files import DOCUMENTS_KEY
from ...prepare.finetuning.lineage import RunOrigin
from ...prepare.finetuning.settings import ORIGIN_FILE
from ...protocol.errors import LocalError
from ...protocol.order import TrainOrder
from ...scheduler.buyer.request import JobRequest
from ..record.describing import order_settings
from ..record.lineage import link_start
from ..record.store import RunRecord
from ..requester.adapter import AdapterPlan
from ..requester.result import Result
from .hosts import Host
from .plan import RunPlan

log = structlog.get_logger()


class Recording:
    """Writes to the record of one run. Only a training has one, so for other jobs the methods do nothing."""

    def __init__(self, host: Host, record: RunRecord | None) -> None:
        self.record = record
        self._host = host

    async def begin(self, plan: RunPlan) -> None:
        """Create the record if there is none, and store the run's settings unless it has them. Raises LocalError."""
        order = plan.request.order
        if not isinstance(order, TrainOrder):
            return
        if self.record is None and self._host.folder is not None:
            self.record = RunRecord.create(self._host.folder)
        if self.record is not None and self.record.settings() is None:
            settings = await self._host.compute(plan.describe or partial(order_settings, order))
            await self._host.compute(partial(link_start, self.record, settings))
            self.record.set_settings(settings)
            if plan.trained_keys is not None:
                self.record.set_documents({TRAINED_DOCUMENT: plan.trained_keys, CLASSES_DOCUMENT: plan.classes})
            for note in plan.shown_notes:
                self.record.add_note(note)

    def attach(
        self, requests: Sequence[JobRequest], round_index: int | None = None, steps_before: int = 0
    ) -> Sequence[JobRequest]:
        """Return the requests of a round's nodes, or a run's only request, linked to the record."""
        if self.record is None:
            return requests
        requests = [replace(request, adapter=self.named(request.adapter)) for request in requests]
        return [
            self.record.attach(request, node=node, round_index=round_index, steps_before=steps_before)
            for node, request in enumerate(requests)
        ]

    def named(self, adapter_plan: str) -> str:
        """Return an encoded `AdapterPlan` whose adapter and checkpoints name this run. An empty one stays empty."""
        if self.record is None or not adapter_plan:
            return adapter_plan
        plan = msgspec.json.decode(adapter_plan, type=AdapterPlan)
        plan.config[DOCUMENTS_KEY] = plan.config.get(DOCUMENTS_KEY, {}) | {ORIGIN_FILE: RunOrigin(self.record.id)}
        return plan.encode()

    def add_final_metrics(self, result: Result, steps: int) -> None:
        """Store the result's validation metrics at its best step, or else at the last step that was trained."""

        def add(record: RunRecord) -> None:
            rows = record.rows()
            last_step = int(rows[-1]["step"]) if rows else steps
            record.add_validation(result.best_step or last_step, result.validation_metrics)

        if result.validation_metrics:
            self.write(add)

    def write(self, change: Callable[[RunRecord], None]) -> None:
        """Apply a change to the record. A failure is only logged, so that it never costs a paid result."""
        try:
            if self.record is not None:
                change(self.record)
        except LocalError as error:
            log.warning("the run record is incomplete", cause=str(error))

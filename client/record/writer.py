"""Writes the events and metrics of one job to the record of its run."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import structlog

from ...protocol.errors import LocalError
from ...protocol.order import TrainOrder
from ...scheduler.buyer.log.delays import TASK
from ...scheduler.buyer.request import JobUpdate, Measured, Stage
from .entries import RunLink, metrics_row, validation_row
from .store import RunRecord

log = structlog.get_logger()


class JobWriter:
    """Implements the buyer's `MetricsSink`. A record that cannot be written never stops the job that is paid for."""

    def __init__(self, identity: Path, link: str, *, has_ended: bool = False) -> None:
        """Open the record that `link` names. A job that `has_ended` earlier has all its stages recorded."""
        self._link = RunLink.decode(link)
        self._record = RunRecord.open(identity, self._link.id)
        self._has_ended = has_ended
        self._has_warned = False

    def set_order(self, order: TrainOrder) -> None:
        """Store what the pricing has decided about the job's order."""
        with self._logging_errors():
            self._record.set_dead_step_rule(order.reference_entries != 0)

    def add_event(self, event: JobUpdate) -> None:
        with self._logging_errors():
            if isinstance(event, Stage):
                if not self._has_ended and event.name != TASK:
                    self._record.add(event, node=self._link.node)
            elif event.batch or event.validation:
                self._record.add_rows(self._run_rows([metrics_row(event)]), node=self._link.node)

    def add_missed(self, reports: Iterable[Measured]) -> None:
        with self._logging_errors():
            self._record.add_rows(self._run_rows(map(metrics_row, reports)), node=self._link.node, overwrite=False)

    def add_evaluations(self, evaluations: Mapping[int, Mapping[str, float]]) -> None:
        rows = [validation_row(step, metrics) for step, metrics in evaluations.items()]
        with self._logging_errors():
            self._record.add_rows(self._run_rows(rows), node=self._link.node, overwrite=False)

    def add_losses(self, losses: Mapping[int, float]) -> None:
        link = self._link
        run_losses = {link.steps_before + step: loss for step, loss in losses.items() if step <= link.steps}
        with self._logging_errors():
            self._record.add_losses(run_losses, node=link.node)

    def discard_after(self, step: int) -> None:
        with self._logging_errors():
            self._record.discard_after(self._link.steps_before + step, node=self._link.node)

    def finish(self, files: Mapping[str, str]) -> None:
        """Store the job's files as those of the run, unless the run combines several jobs."""
        with self._logging_errors():
            if self._link.round_index is None:
                self._record.finish(files)
        self.close()

    def close(self) -> None:
        self._record.close()

    def _run_rows(self, rows: Iterable[dict[str, float]]) -> Iterator[dict[str, float]]:
        """Count steps and time from the start of the run, and drop the steps that the job does not have."""
        link = self._link
        for row in rows:
            if row["step"] > link.steps:
                continue
            row["step"] += link.steps_before
            if link.round_index is not None:
                row["epoch"] = link.round_index
            if "total_time_ms" in row:
                row["total_time_ms"] += link.ms_before
            yield row

    @contextmanager
    def _logging_errors(self) -> Iterator[None]:
        try:
            yield
        except LocalError as error:
            if not self._has_warned:
                log.warning("the run record is incomplete", cause=str(error))
            self._has_warned = True

"""Compares the runs of a list: in which settings they differ, and which has the best validation loss."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from ...common.records import report_damage
from ...protocol.errors import LocalError
from ...protocol.loss_curve import LOSS_MAX
from ...scheduler.buyer.log.phases import Outcome
from ..record.differences import differing_settings
from ..record.entries import RunSettings
from ..record.store import RunRecord
from .summary import JobSummary


@dataclass(slots=True)
class Standing:
    """How a run compares with the others in its list."""

    differing_settings: dict[str, Any] = field(default_factory=dict)
    """The settings in which it differs from other runs of the same model or job file."""
    is_best: bool = False
    """Whether it has the lowest validation loss of several successful runs that were scored on the same rows."""


def standings(identity: Path, jobs: Sequence[JobSummary]) -> list[Standing]:
    """Return the standing of each job. Only trainings have anything to compare."""
    results = [Standing() for _ in jobs]
    specs_by_model = defaultdict[object, dict[int, dict[str, Any]]](dict)
    losses_by_rows = defaultdict[str, dict[int, float]](dict)
    all_settings = [_settings_of(identity, job) for job in jobs]
    # A sweep's runs have the same rows, also in batches of different sizes. So has any run with the data of one.
    sweeps_by_data = dict[str, str]()
    for job, settings in zip(jobs, all_settings, strict=True):
        if job.sweep and settings is not None and (data := settings.captured.get("validation data")):
            sweeps_by_data.setdefault(data, job.sweep)
    for index, (job, settings) in enumerate(zip(jobs, all_settings, strict=True)):
        if settings is None:
            continue
        model = settings.spec.get("model") or settings.spec.get("job") or job.sweep
        specs_by_model[settings.kind, str(model)][index] = settings.spec
        data = settings.captured.get("validation data", "")
        rows = sweeps_by_data.get(data) or job.sweep or data
        if rows and (loss := ranked_loss(job.outcome, job.validation_loss)) is not None:
            losses_by_rows[rows][index] = loss
    for specs in specs_by_model.values():
        for index, differences in zip(specs, differing_settings(list(specs.values())), strict=True):
            results[index].differing_settings = differences
    for losses in losses_by_rows.values():
        if len(losses) > 1:
            results[min(losses, key=losses.__getitem__)].is_best = True
    return results


def ranked_loss(outcome: Outcome | None, validation_loss: float | None) -> float | None:
    """Return the loss by which a run is ranked, or None unless it has succeeded with a finite one."""
    is_finite = validation_loss is not None and abs(validation_loss) < LOSS_MAX
    return validation_loss if is_finite and outcome is not None and outcome.is_success else None


def _settings_of(identity: Path, job: JobSummary) -> RunSettings | None:
    record = RunRecord.open(identity, job.record_id)
    if not (job.record_id and record.folder.is_dir()):
        return None
    try:
        with closing(record):
            return record.settings()
    except LocalError as error:  # One damaged record must not hide the list.
        report_damage(error)
        return None

"""The adapters that fine-tuning jobs produce: their `ft:` model names, and their ZIP files in a key's storage."""

from __future__ import annotations

import secrets
import tempfile
import time
import zipfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path

from msgspec.structs import replace

from ...client.local.models import name_of
from ...client.requester.adapter import CONFIG, WEIGHTS
from ...client.requester.result import Result
from ...protocol.errors import LocalError
from ..files.files import Files
from ..refusals import Refused
from .tuning import Event, Tuning, TuningCheckpoint

PREFIX = "ft:"


def model_name(job: Tuning) -> str:
    """Return the name `ft:BASE:SUFFIX:ID` of a job's model. A job that continues another one keeps its BASE."""
    base = job.model.split(":")[1] if job.model.startswith(PREFIX) else name_of(job.model)[:40]
    return f"{PREFIX}{base}:{name_of(job.suffix or 'cyxnode')[:20]}:{job.id[-8:]}"


def job_named(model: str, jobs: Iterable[Tuning]) -> Tuning | None:
    """Return the job that produced the model or checkpoint with this name, or None."""
    return next((job for job in jobs if model.split(":")[:4] == model_name(job).split(":")), None)


def store_adapter(folder: Path, name: str, files: Files) -> str:
    """Add a PEFT folder to a key's files; returns the file's id."""
    with tempfile.TemporaryFile(dir=folder) as content:
        with zipfile.ZipFile(content, "w") as archive:
            for part in (CONFIG, WEIGHTS):
                archive.write(folder / part, part)
        return files.add(f"{name}.zip", "fine-tune-results", content).id


def stored_adapter(file: str, files: Files) -> Path:
    """Return the path of a stored adapter's ZIP file. Raises LocalError if it was deleted."""
    try:
        return files.path(files.records.get(file))
    except Refused:
        raise LocalError(f"its adapter {file} was deleted", field="model", fix="give another model") from None


def unpack_adapter(file: str, files: Files, folder: Path) -> None:
    """Extract a stored adapter into `folder`. Raises LocalError if it is missing or damaged."""
    try:
        with zipfile.ZipFile(stored_adapter(file, files)) as archive:
            archive.extractall(folder, (CONFIG, WEIGHTS))
    except (OSError, KeyError, zipfile.BadZipFile) as error:
        raise LocalError(f"its adapter {file} cannot be unpacked: {error}", field="model", fix="restore it") from None


def store_checkpoint(job: Tuning, step: int, folder: Path, files: Files) -> TuningCheckpoint:
    """Add the adapter of a saved step, which lies below `folder`, to a key's files."""
    return _checkpoint(job, step, store_adapter(folder / f"checkpoint-{step}", f"{job.id}-{step}", files))


def final_checkpoints(
    job: Tuning, result: Result, existing: Iterable[TuningCheckpoint], files: Files
) -> list[TuningCheckpoint]:
    """Store the saved steps that `existing` lacks, and return all checkpoints of a finished job.

    If the job saved no steps, its result is its only checkpoint.
    """
    checkpoints = list(existing)
    folder = Path(result.files["adapter"])
    new_steps = result.checkpoints.keys() - {checkpoint.step_number for checkpoint in checkpoints}
    checkpoints += [store_checkpoint(job, step, folder, files) for step in sorted(new_steps)]
    if not checkpoints and result.receipt is not None:
        return [_checkpoint(job, result.receipt["total"]["units"]["paid"], job.result_files[0])]
    return checkpoints


def with_metrics(
    checkpoints: Iterable[TuningCheckpoint], events: Sequence[Event], validation_loss: Mapping[int, float]
) -> Iterator[TuningCheckpoint]:
    """Yield the checkpoints with their metrics, last step first. `events` must be sorted newest first."""
    metrics_by_step = {event.data["step"]: event.data for event in reversed(events) if event.data}
    for checkpoint in sorted(checkpoints, key=lambda checkpoint: -checkpoint.step_number):
        metrics = {"step": checkpoint.step_number, **metrics_by_step.get(checkpoint.step_number, {})}
        if (loss := validation_loss.get(checkpoint.step_number, metrics.get("valid_loss"))) is not None:
            metrics |= {"valid_loss": loss, "full_valid_loss": loss}
        yield replace(checkpoint, metrics=metrics)


def _checkpoint(job: Tuning, step: int, file: str) -> TuningCheckpoint:
    return TuningCheckpoint(
        id=f"ftckpt-{secrets.token_hex(12)}",
        created_at=int(time.time()),
        fine_tuned_model_checkpoint=f"{model_name(job)}:ckpt-step-{step}",
        fine_tuning_job_id=job.id,
        step_number=step,
        metrics={},
        result_file=file,
    )

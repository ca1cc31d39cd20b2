"""The adapters that a fine-tuning leaves: their `ft:` names, and their ZIP files among a key's files."""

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
    """`ft:BASE:SUFFIX:ID`, where a job that continues another keeps its BASE."""
    base = job.model.split(":")[1] if job.model.startswith(PREFIX) else name_of(job.model)[:40]
    return f"{PREFIX}{base}:{name_of(job.suffix or 'cyxnode')[:20]}:{job.id[-8:]}"


def job_named(model: str, jobs: Iterable[Tuning]) -> Tuning | None:
    """The one that has made this model or checkpoint."""
    return next((job for job in jobs if model.split(":")[:4] == model_name(job).split(":")), None)


def store_adapter(folder: Path, name: str, files: Files) -> str:
    """Add a PEFT folder to a key's files; returns the file's id."""
    with tempfile.TemporaryFile(dir=folder) as content:
        with zipfile.ZipFile(content, "w") as packed:
            for part in (CONFIG, WEIGHTS):
                packed.write(folder / part, part)
        return files.add(f"{name}.zip", "fine-tune-results", content).id


def stored_adapter(file: str, files: Files) -> Path:
    """The ZIP file of the model that a job continues from. Raises LocalError."""
    try:
        return files.path(files.records.get(file))
    except Refused:
        raise LocalError(f"its adapter {file} was deleted", field="model", fix="give another model") from None


def unpack_adapter(file: str, files: Files, folder: Path) -> None:
    """The inverse of `store_adapter`. Raises LocalError."""
    try:
        with zipfile.ZipFile(stored_adapter(file, files)) as packed:
            packed.extractall(folder, (CONFIG, WEIGHTS))
    except (OSError, KeyError, zipfile.BadZipFile) as error:
        raise LocalError(f"its adapter {file} cannot be unpacked: {error}", field="model", fix="restore it") from None


def store_checkpoint(job: Tuning, step: int, folder: Path, files: Files) -> TuningCheckpoint:
    """Add the adapter of a saved step, which lies below `folder`, to a key's files."""
    return _checkpoint(job, step, store_adapter(folder / f"checkpoint-{step}", f"{job.id}-{step}", files))


def final_checkpoints(
    job: Tuning, result: Result, known: Iterable[TuningCheckpoint], files: Files
) -> list[TuningCheckpoint]:
    """Those that are `known`, and the other saved steps. A job that saves none has its result as its only one."""
    found = list(known)
    folder = Path(result.files["adapter"])
    new = result.checkpoints.keys() - {one.step_number for one in found}
    found += [store_checkpoint(job, step, folder, files) for step in sorted(new)]
    if not found and result.receipt is not None:
        return [_checkpoint(job, result.receipt["total"]["units"]["paid"], job.result_files[0])]
    return found


def with_metrics(
    checkpoints: Iterable[TuningCheckpoint], events: Sequence[Event], validation_loss: Mapping[int, float]
) -> Iterator[TuningCheckpoint]:
    """The last step first. `events` are the newest first."""
    reported = {event.data["step"]: event.data for event in reversed(events) if event.data}
    for one in sorted(checkpoints, key=lambda one: -one.step_number):
        metrics = {"step": one.step_number, **reported.get(one.step_number, {})}
        if (loss := validation_loss.get(one.step_number, metrics.get("valid_loss"))) is not None:
            metrics |= {"valid_loss": loss, "full_valid_loss": loss}
        yield replace(one, metrics=metrics)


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

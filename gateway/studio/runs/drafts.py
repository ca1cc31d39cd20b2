"""Turns a training into the settings of a new run, which duplicates it or continues from its adapter."""

from __future__ import annotations

import hashlib
import os
from contextlib import suppress
from io import BufferedIOBase, BytesIO
from pathlib import Path
from typing import IO, Any, cast

from ....client.record.entries import DataSource
from ....client.record.lineage import start_of
from ....client.record.repeating import unused_name
from ....client.record.sources import hashed_source
from ....client.record.views import NOT_RECORDED
from ....client.requester.adapter import CONFIG
from ....prepare.finetuning.lineage import starting_folder
from ....prepare.readers.data_file import split_options
from ....prepare.spec import FinetuneSpec
from ....protocol.errors import LocalError
from ...files.files import Files, Purpose
from ...limits import FILE_MAX_BYTES
from ...refusals import Refused
from ...runs.adapters import PREFIX
from ...runs.serving import KINDS
from ...runs.sources import DATA_SETTINGS, MODEL_SETTINGS, check_sources
from ...runs.training import Training, link_of
from .objects import (
    RunDraft,
)
from .outputs import Output
from .views import file_stem

_DECIDED_BY_ADAPTER = ("rank", "alpha", "dropout", "target_modules")


def draft_of(training: Training, adapter: Output | None, used_names: set[str], steps_left: int = 0) -> RunDraft:
    """Return the settings that the user gave, for `POST /v1/runs`. This blocks, and raises LocalError.

    The gateway reads no local data, so the files of a job from the command line are copied to the key's files.
    """
    earlier = training.settings
    if earlier is None or earlier.kind not in KINDS:
        message = NOT_RECORDED if earlier is None else "is neither a fine-tuning nor a model graph"
        raise LocalError(message, field="run_id", fix="submit it again as you did the first time")
    if training.stored is None and not training.for_owner:
        raise Refused(403, "may not read this job's files", field="api_key", fix="use the owner's key")
    notes = [f"{name} was a Python object, which is not copied." for name in earlier.objects]
    settings = {}
    for name, setting in KINDS[earlier.kind].settings().items():
        if training.stored is None and (setting.is_path or setting.is_required) and name in earlier.spec:
            settings[name] = earlier.spec[name]  # The given path may be relative.
        elif name in earlier.given:
            settings[name] = earlier.given[name]
        if setting.is_local:
            settings.pop(name, None)
    for name in DATA_SETTINGS:
        if isinstance(source := settings.get(name), str):
            try:
                file, query = split_options(source)
                settings[name] = _data_source(training, file, earlier.data.get(name), notes) + query
            except (OSError, LocalError) as error:
                del settings[name]
                notes.append(f"Choose {name} again: {error}")
    if adapter is None and (start := start_of(training.record)) is not None and not _has_start(training, settings):
        settings = _continued(training, settings, Output(start))
        notes.append("The adapter that it started from is gone, so the run's own copy of it is used.")
    if adapter is not None:
        settings = _continued(training, settings, adapter)
        notes.append("Training continues from the adapter's weights, with a new optimizer state, schedule and epoch.")
        if steps_left:
            settings = _limited_to(steps_left, settings)
            notes.append(f"The run did not finish, so this does its remaining {steps_left:,} steps.")
    if "run_name" in settings or training.stored is None or training.stored.suffix:
        settings["run_name"] = unused_name(training.name, used_names)
    return RunDraft(kind=earlier.kind, name=training.name, settings=settings, notes=notes)


def remaining_steps(training: Training, step: int | None) -> int:
    """Return the steps that a cancelled or failed run lacks after its checkpoint of `step`, or after its result."""
    outcome = training.summary.outcome
    if outcome is None or outcome.is_success or not training.job_logs or training.has_rounds:
        return 0
    job_log = training.job_logs[-1]
    if step is None and job_log.worked is not None:
        step = int(job_log.worked[1].metrics.named(ended=True).get("best_step", 0))
    return max(0, link_of(job_log).steps - (step or job_log.done_units or 0))


def _limited_to(steps: int, settings: dict[str, Any]) -> dict[str, Any]:
    settings = {name: value for name, value in settings.items() if name != "epochs"} | {"max_steps": steps}
    if isinstance(warmup := settings.get("warmup"), int):
        settings["warmup"] = min(warmup, steps - 1)
    return settings


def _data_source(training: Training, source: str, recorded: DataSource | None, notes: list[str]) -> str:
    files = training.runs.files
    if source.startswith("file-"):
        return files.records.get(source).id
    path = Path(source)
    if training.stored is not None or not path.is_absolute():
        return source
    if not path.is_file() or path.stat().st_size > FILE_MAX_BYTES:
        raise LocalError(f"{path} is gone, a folder, or too large for an upload")
    if recorded is not None and recorded.hash.startswith("sha256:") and hashed_source(source).hash != recorded.hash:
        notes.append(f"{path} has changed since that run. Its present content is used.")
    with path.open("rb") as content:
        return _add_once(files, path.name, "fine-tune" if training.kind == FinetuneSpec.kind else "training", content)


def _has_start(training: Training, settings: dict[str, Any]) -> bool:
    """Return whether the adapter that a run has continued is still where its settings name it."""
    with suppress(LocalError):
        spec = FinetuneSpec.parse({name: settings[name] for name in MODEL_SETTINGS if name in settings})
        return bool(check_sources(spec, training.runs)) or starting_folder(settings) is not None
    return False


def _continued(training: Training, settings: dict[str, Any], adapter: Output) -> dict[str, Any]:
    source = adapter.chat_model
    if not adapter.file_id:
        content = BytesIO(adapter.adapter_zip())
        source = _add_once(training.runs.files, f"{file_stem(training)}.zip", "fine-tune-results", content)
    model = settings.get("model", "")
    is_continued = start_of(training.record) is not None or model.startswith((PREFIX, "file-"))
    is_model_an_adapter = (is_continued and "adapter" not in settings) or os.path.isfile(Path(model, CONFIG))
    kept_settings = {name: value for name, value in settings.items() if name not in _DECIDED_BY_ADAPTER}
    return kept_settings | {"model" if is_model_an_adapter else "adapter": source}


def _add_once(files: Files, name: str, purpose: Purpose, content: IO[bytes]) -> str:
    """Return the id of the key's file with this name and content, after adding it if there is none."""
    digest = hashlib.file_digest(cast(BufferedIOBase, content), "sha256").digest()
    for file in files.records.all():
        if (file.filename, file.purpose) == (name, purpose):
            with files.path(file).open("rb") as stored_content:
                if hashlib.file_digest(stored_content, "sha256").digest() == digest:
                    return file.id
    return files.add(name, purpose, content).id

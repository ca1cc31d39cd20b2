"""The adapters that fine-tunings produce: their `ft:` model names, and their ZIP files in a key's storage."""

from __future__ import annotations

import re
import tempfile
import zipfile
from pathlib import Path
from typing import Any

from ...extensions.serving.models.home_registry import name_of
from ...prepare.finetuning.adapter_files import adapter_files, is_adapter_file, write_files
from ...prepare.spec import FinetuneSpec
from ...prepare.spec.files import to_toml
from ...protocol.errors import LocalError
from ..files.files import File, Files
from ..refusals import Refused
from .stored import KeyRuns, StoredRun

PREFIX = "ft:"


def model_name(run: StoredRun, step: int | None = None) -> str:
    """Return the name `ft:BASE:SUFFIX:ID` of a run's model or checkpoint. A continued model keeps its BASE."""
    model = run.spec["model"]
    base = model.split(":")[1] if model.startswith(PREFIX) else name_of(model)[:40]
    name = f"{PREFIX}{base}:{name_of(run.suffix or 'cyxnode')[:20]}:{run.id[-8:]}"
    return name if step is None else f"{name}:ckpt-step-{step}"


def adapter_file_ids(run: StoredRun) -> dict[str, str]:
    """Return the file ids of a run's adapter and then of its checkpoints, by model name."""
    file_ids = {model_name(run): file_id for file_id in run.result_files}
    return file_ids | {
        model_name(run, checkpoint.step_number): checkpoint.result_file for checkpoint in run.checkpoints
    }


def find_adapter(runs: KeyRuns, name: str, field: str) -> File:
    """Return the file of one of the key's adapters, given its `ft:` name or its file id. Raises LocalError."""
    file_id = _file_id(runs, name, field) if name.startswith(PREFIX) else name
    try:
        file = runs.files.records.get(file_id)
    except Refused:
        raise LocalError(f"its adapter {file_id} was deleted", field=field, fix="give another model") from None
    if file.purpose != "fine-tune-results":  # An uploaded configuration could name any path of this machine.
        raise LocalError("is not the result of a fine-tuning", field=field, fix="give one of a run's result_files")
    return file


def runs_of_model(runs: KeyRuns, name: str) -> list[StoredRun]:
    """Return the key's fine-tunings whose ids end as an `ft:` name says."""
    match = re.match(r"ft:[^:]*:[^:]*:([0-9a-f]{8})", name)
    return [] if match is None else runs.records.all(f"ftjob-*{match[1]}")


def _file_id(runs: KeyRuns, name: str, field: str) -> str:
    for run in runs_of_model(runs, name):
        if name in (file_ids := adapter_file_ids(run)):
            return file_ids[name]
    fix = "give the fine_tuned_model of a job, or the fine_tuned_model_checkpoint of one of its checkpoints"
    raise Refused(404, f"this key has not fine-tuned {name[:128]!r}", field=field, fix=fix)


def store_adapter(folder: Path, name: str, settings: dict[str, Any] | None, files: Files) -> str:
    """Add a PEFT folder and its run's settings to a key's files, and return the file's id."""
    with tempfile.TemporaryFile(dir=folder) as content:
        with zipfile.ZipFile(content, "w") as archive:
            for part in adapter_files(folder):
                compression = zipfile.ZIP_STORED if part.endswith(".safetensors") else zipfile.ZIP_DEFLATED
                archive.write(folder / part, part, compression)
            if settings is not None:  # The copy in the folder has this machine's paths.
                archive.writestr("run.toml", to_toml(FinetuneSpec.parse(settings)))
        return files.add(f"{name}.zip", "fine-tune-results", content).id


def unpack_adapter(file: File, files: Files, field: str) -> Path:
    """Extract a stored adapter, and return its folder. Raises LocalError if it is damaged."""
    folder = files.readable_path(file)
    try:
        with zipfile.ZipFile(files.path(file)) as archive:
            write_files({name: archive.read(name) for name in filter(is_adapter_file, archive.namelist())}, folder)
    except (OSError, zipfile.BadZipFile) as error:
        raise LocalError(f"its adapter {file.id} cannot be unpacked: {error}", field=field, fix="restore it") from None
    return folder

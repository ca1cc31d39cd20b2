"""Links the record of a continued fine-tuning to the adapter and the run that it has started from."""

from __future__ import annotations

import shutil
from pathlib import Path

import msgspec

from ...prepare.finetuning.adapter_files import DOCUMENTS_KEY, adapter_files
from ...prepare.finetuning.settings import CONFIG, ORIGIN_FILE
from ...protocol.errors import file_errors
from ..requester.adapter import AdapterPlan
from .store import RunRecord

_START_FOLDER = "start"


def keep_start(record: RunRecord, adapter: Path) -> None:
    """Copy a run's starting adapter into its record, since its folder or its run may be deleted. Raises LocalError."""
    with file_errors(record.folder, field="home", fix="free some disk space"):
        for name in sorted(adapter_files(adapter), key=lambda name: name == CONFIG):  # It marks a complete copy.
            copy = record.folder / _START_FOLDER / name
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(adapter / name, copy)


def start_of(record: RunRecord | None) -> Path | None:
    """Return the folder of the adapter that a run has started from, or None if its record has none."""
    if record is None or not (record.folder / _START_FOLDER / CONFIG).is_file():
        return None
    return record.folder / _START_FOLDER


def with_run_id(adapter_plan: str, run_id: str) -> str:
    """Return an encoded `AdapterPlan` whose adapter and checkpoints name their run. An empty one stays empty."""
    if not adapter_plan:
        return ""
    plan = msgspec.json.decode(adapter_plan, type=AdapterPlan)
    plan.config[DOCUMENTS_KEY] = plan.config.get(DOCUMENTS_KEY, {}) | {ORIGIN_FILE: {"run": run_id}}
    return plan.encode()

"""Links the record of a continued fine-tuning to the adapter and the run that it has started from."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from ...common.files import read_or_map, write_atomically
from ...prepare.finetuning.adapter_files import adapter_files
from ...prepare.finetuning.lineage import run_of_adapter, starting_folder
from ...prepare.finetuning.settings import CONFIG
from ...prepare.spec import FinetuneSpec
from ...protocol.errors import file_errors
from .entries import RunSettings
from .job_records import JobRecords
from .store import RunRecord

_START_FOLDER = "start"


def link_start(record: RunRecord, settings: RunSettings) -> None:
    """Store the parent of a run that continues an adapter, and a copy of that adapter. Raises LocalError.

    The copy is what the run is compared with, since the adapter's folder or its run may be deleted.
    """
    if settings.kind != FinetuneSpec.kind or (adapter := starting_folder(settings.spec)) is None:
        return
    with file_errors(record.folder, field="home", fix="free some disk space"):
        for name in sorted(adapter_files(adapter), key=lambda name: name == CONFIG):  # It marks a complete copy.
            copy = record.folder / _START_FOLDER / name
            copy.parent.mkdir(parents=True, exist_ok=True)
            write_atomically(copy, read_or_map(adapter / name))
    with closing(JobRecords(record.folder.parent.parent)) as records:
        if (parent := records.get(run_of_adapter(adapter))) is not None:
            records.update(record.id, parent=parent.id)


def start_of(record: RunRecord | None) -> Path | None:
    """Return the folder of the adapter that a run has started from, or None if its record has none."""
    if record is None or not (record.folder / _START_FOLDER / CONFIG).is_file():
        return None
    return record.folder / _START_FOLDER

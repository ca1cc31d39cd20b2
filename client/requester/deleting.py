"""Deletes what a job that has ended keeps in its buyer's home, except for its receipt and its log."""

from __future__ import annotations

import shutil
from collections.abc import Iterable
from pathlib import Path

from ...protocol.errors import file_errors
from ...protocol.units import base58
from ..record.job_record import JobRecord
from .job_index import RESULT_FILES, JobIndex
from .locations import RESPONSES_FOLDER, RESULTS_FOLDER, is_run_folder


def deletable_paths(job_index: JobIndex, record: JobRecord) -> list[Path]:
    """Return a record's results, checkpoints, responses and curves. A folder that `--output` named is its user's."""
    paths = list[Path]()
    for job_log in job_index.logs_of(record):
        folder = job_index.results_folder(job_log)
        if not is_run_folder(folder, job_index.folder):
            folder = job_index.folder / RESULTS_FOLDER
        paths += (job_index.folder / RESPONSES_FOLDER).glob(f"{job_log.name}.*")
        for announcement in job_log.jobs:
            job = base58(announcement.job)
            receipt = f"{job}.{RESULT_FILES['receipt']}"
            paths += [path for path in folder.glob(f"{job}.*") if not path.name.startswith(receipt)]
    if (run := job_index.run_record(record.id)) is not None:
        paths.append(run.folder)
    return paths


def mark_deleted(job_index: JobIndex, record: JobRecord) -> None:
    """Free the name of a record whose files are gone. Its cost stays in `job list`."""
    for job_log in job_index.logs_of(record):
        job_index.change_submission(job_log, name="", is_deleted=True)
    job_index.records.update(record.id, name="", sweep="", is_deleted=True)


def delete_paths(paths: Iterable[Path]) -> None:
    """Delete files and folders, without following links. This blocks, and raises LocalError."""
    for path in paths:
        fix = "close the programs that use it or make it writable, and delete the run again"
        with file_errors(f"{path.name} cannot be deleted", field="run_id", fix=fix):
            if path.is_dir() and not path.is_symlink():
                shutil.rmtree(path)
            else:
                path.unlink(missing_ok=True)

"""Deletes what a job that has ended keeps in its buyer's home, except for its receipt and its log."""

from __future__ import annotations

import shutil
from collections.abc import Iterable
from pathlib import Path

from ...protocol.errors import file_errors
from ...protocol.units import base58
from ...scheduler.buyer.log.job_log import JobLog
from .job_index import RESULT_FILES, JobIndex
from .locations import RESULTS_FOLDER, is_run_folder


def deletable_paths(job_index: JobIndex, job_log: JobLog) -> list[Path]:
    """Return a job's result, checkpoints, adapter and run record. A folder that `--output` named is its user's own."""
    folder = job_index.results_folder(job_log)
    if not is_run_folder(folder, job_index.folder):
        folder = job_index.folder / RESULTS_FOLDER
    paths = list[Path]()
    for announcement in job_log.jobs:
        job = base58(announcement.job)
        paths += [
            path for path in folder.glob(f"{job}.*") if not path.name.startswith(f"{job}.{RESULT_FILES['receipt']}")
        ]
    if (record := job_index.record(job_log)) is not None:
        paths.append(record.folder)
    return paths


def delete_paths(paths: Iterable[Path]) -> None:
    """Delete files and folders, without following links. This blocks, and raises LocalError."""
    for path in paths:
        fix = "close the programs that use it or make it writable, and delete the run again"
        with file_errors(f"{path.name} cannot be deleted", field="run_id", fix=fix):
            if path.is_dir() and not path.is_symlink():
                shutil.rmtree(path)
            else:
                path.unlink(missing_ok=True)

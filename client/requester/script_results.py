"""What this machine has of a script job. In the folder for results, its files are named after the job:

JOB.manifest    the encoded `ScriptResult`, whose hash the receipt names
JOB.log         the output as the script wrote it
JOB.log.times   when it did (`protocol/log_times.py`)
JOB.exit-code
JOB.requirements.txt  its Python and packages
JOB.files/      the files that the script has created or changed; it appears once all have arrived
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path

from ...prepare.finetuning.settings import CONFIG, WEIGHTS
from ...protocol.errors import LocalError, RemoteError
from ...protocol.job_kinds import traits
from ...protocol.scripts import FileEntry, ScriptResult, read_script_result
from ...protocol.units import JobId, NodeId
from ...scheduler.buyer.log.job_log import JobLog
from ..limits import ID_SHOWN
from .local_paths import file_places

SCRIPT_FILES = {"folder": "files", "log": "log", "environment": "requirements.txt", "manifest": "manifest"}
"""The file name suffix of each key that a script adds to `Result.files`."""


def is_script(kind: str) -> bool:
    """Return whether jobs of this kind run a member's program, and so have a log and a folder of files."""
    return traits(kind).counts_seconds


def checkpoint_sizes(files: Iterable[FileEntry]) -> dict[str, int]:
    """Return the size of each intermediate checkpoint, by its path."""
    sizes = dict[str, int]()
    for entry in files:
        if folder := entry.checkpoint:
            sizes[folder] = sizes.get(folder, 0) + entry.size
    return sizes


def read_stored_result(path: str | Path | None) -> ScriptResult | None:
    """Return the result in a JOB.manifest, or None if that file is missing or damaged."""
    try:
        return None if path is None else read_script_result(Path(path).read_bytes())
    except (OSError, RemoteError):
        return None


@dataclass(frozen=True, slots=True)
class StoredScript:
    """A script job as its journal has it, with the folder for its results. Raises LocalError for another kind."""

    job_log: JobLog
    results: Path

    def __post_init__(self) -> None:
        if not is_script(self.job_log.kind):
            job = self.job_log.name[:ID_SHOWN]
            fix = f"see cyxnode job watch {job}, or cyxnode job explain {job}"
            raise LocalError("is not a script job, so it has no log or folder of files", field="job_id", fix=fix)

    @property
    def contract(self) -> tuple[NodeId, JobId] | None:
        """The job's worker and id, or None while no node has taken it."""
        job_log = self.job_log
        if job_log.job is None or job_log.bound is None:
            return None
        return NodeId(job_log.bound.worker), job_log.job

    def path(self, suffix: str) -> Path:
        return self.results / f"{self.job_log.name}.{suffix}"

    @property
    def folder(self) -> Path:
        return self.path(SCRIPT_FILES["folder"])

    @property
    def log(self) -> Path:
        return self.path(SCRIPT_FILES["log"])

    @property
    def log_times(self) -> Path:
        return self.path("log.times")

    def result(self) -> ScriptResult | None:
        """Return how the script has ended and which files it has written, or None until that is downloaded."""
        return read_stored_result(self.path(SCRIPT_FILES["manifest"]))


def missing_checkpoints(result: ScriptResult | None, folder: str | None) -> dict[str, int]:
    """Return the size of each intermediate checkpoint that is not complete in a result's folder, by its path."""
    if result is None or folder is None:
        return {}
    places = file_places(Path(folder), result.files)
    return checkpoint_sizes(entry for entry in result.regular_files if not os.path.lexists(places[entry.path]))


def adapter_folders(files: Mapping[str, str]) -> list[Path]:
    """Return the folders with a PEFT adapter in safetensors format among a script's `Result.files`, outermost first."""
    result = read_stored_result(files.get("manifest"))
    if result is None or "folder" not in files:
        return []
    paths = file_places(Path(files["folder"]).absolute(), result.files).values()
    folders = [path.parent for path in paths if path.name == CONFIG and os.path.isfile(path.with_name(WEIGHTS))]
    return sorted(folders, key=lambda folder: len(folder.parts))

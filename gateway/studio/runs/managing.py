"""Renames and deletes a training, wherever it was ordered."""

from __future__ import annotations

import unicodedata

import trio

from ....client.requester.deleting import deletable_paths, delete_paths, mark_deleted
from ....protocol.errors import LocalError
from ...refusals import Refused
from ...runs.catalogue import Catalogue
from ...runs.runner import Runner
from ...runs.training import KeyRun, Training
from .exports import Exporter

NAME_MAX_CHARS = 64
_BREAKING_CATEGORIES = ("Cc", "Zl", "Zp")  # control characters and line breaks


def rename_training(training: Training, name: str, used_names: set[str]) -> None:
    """Give a training and its jobs a new name. Raises LocalError."""
    name = name.strip()
    if not 1 <= len(name) <= NAME_MAX_CHARS or any(unicodedata.category(char) in _BREAKING_CATEGORIES for char in name):
        raise LocalError("is not allowed", field="name", fix=f"give one line of 1 to {NAME_MAX_CHARS} characters")
    if name != training.name and name in used_names:
        raise Refused(409, "belongs to another run", field="name", fix="choose a name that finds only this run")
    training.session.job_index.records.update(training.entry.id, name=name)
    for job_log in training.job_logs:
        training.session.job_index.change_submission(job_log, name=name)
    training.session.statuses.clear()


async def delete_training(training: Training, runner: Runner, exporter: Exporter) -> None:
    """Delete a training with its files. It leaves the list last, so that an interrupted deletion can be repeated."""
    run = training.stored
    job_index = training.session.job_index
    if training.is_active or any(map(job_index.running, training.job_logs)):
        raise Refused(409, "has not ended", field="run_id", fix="cancel it, and wait for its jobs to end")
    file_ids = set() if run is None else {*run.result_files, *(saved.result_file for saved in run.checkpoints)}
    catalogue = Catalogue(training.session, training.runs)
    for other in catalogue.key_runs(catalogue.ordered(is_open=True)):
        if other.is_active and other.stored.starting_file in file_ids:
            raise Refused(409, f"is being continued by {other.name}", field="run_id", fix="wait until that has ended")
    for export in exporter.records.all():
        if export.run == training.id:
            await exporter.remove(export.id)
    files = training.runs.files
    for file_id in filter(files.records.has, file_ids):
        await trio.to_thread.run_sync(files.remove, file_id)
    await trio.to_thread.run_sync(delete_paths, deletable_paths(job_index, training.entry))
    if isinstance(training, KeyRun):
        runner.remove(training)
    mark_deleted(job_index, training.entry)
    training.session.statuses.clear()

"""Finds out how an adapter was trained, so that an evaluation can ask it alike and leave its prompts out."""

from __future__ import annotations

import os
import re
import tomllib
from dataclasses import replace
from pathlib import Path

from .....client.record.config_copy import CONFIG_FILE
from .....client.record.entries import DataSource, RunSettings
from .....client.record.lineage import start_of
from .....client.record.reader import DATABASE_FILE
from .....client.record.store import RunRecord
from .....client.requester.job_index import JobIndex
from .....client.requester.run_files import find_job
from .....common.text import plain
from .....prepare.datasets.eval_cases import CLASSES_DOCUMENT, TRAINED_DOCUMENT, TrainedPrompts
from .....prepare.finetuning.lineage import learnt_prompts, run_of_adapter, starting_folder
from .....prepare.finetuning.settings import CONFIG
from .....prepare.spec import FinetuneSpec
from .....protocol.errors import LocalError
from ..chat.job_adapter import AdapterName, job_of_folder

_DATA_HASH = re.compile(r"^# data: (\S+)$", re.MULTILINE)


def find_run(job_index: JobIndex, adapter_name: str) -> tuple[RunRecord | None, Path | None]:
    """Return the record of an adapter's run if this home has it, and the adapter's folder if that is its name.

    Raises LocalError if the name is neither a folder nor a job.
    """
    source = AdapterName.parse(adapter_name).source
    folder = Path(os.path.expanduser(source))
    if not os.path.isfile(folder / CONFIG):
        job_log = find_job(job_index, source) or (job_of_folder(job_index, folder) if os.path.isdir(folder) else None)
        if job_log is None and not os.path.exists(folder):
            fix = "give an adapter's folder, or the name of a fine-tuning or a sweep from `cyxnode job list`"
            raise LocalError(f"{plain(source)[:200]} is no folder, and no run of yours", field="adapter", fix=fix)
        return None if job_log is None else job_index.record(job_log), None
    if run_id := run_of_adapter(folder):
        record = RunRecord.open(job_index.folder, Path(run_id).name)
        return record if (record.folder / DATABASE_FILE).is_file() else None, folder
    job_log = job_of_folder(job_index, folder)
    return None if job_log is None else job_index.record(job_log), folder


def step_of(adapter_name: str) -> int | None:
    """Return the step of the checkpoint that a name or a folder stands for, or None for a run's result."""
    name = AdapterName.parse(adapter_name)
    match = re.match(r"checkpoint-([0-9]{1,9})\b", os.path.basename(os.path.abspath(name.source)))
    return name.step if name.step is not None or match is None else int(match[1])


def trained_prompts(record: RunRecord | None, folder: Path | None = None) -> TrainedPrompts:
    """Return what an adapter's run record says about its data, or else its folder."""
    try:
        if record is not None:
            keys = record.document(TRAINED_DOCUMENT, bytes)
            classes = record.document(CLASSES_DOCUMENT, tuple[str, ...]) or ()
            trained = replace(_from_settings(record.settings()), keys=keys, classes=classes)
            start = start_of(record)
            return (
                trained if start is None else replace(trained, has_unknown_start=not learnt_prompts(start).is_complete)
            )
        if folder is None:
            return TrainedPrompts()
        trained = _from_settings(_settings_in(folder))
        if not (learnt := learnt_prompts(folder)).keys:
            return trained
        return replace(trained, keys=learnt.keys, has_unknown_start=not learnt.is_complete, classes=learnt.classes)
    except LocalError:  # The evaluation then says that the training data is not known.
        return TrainedPrompts()


def _settings_in(folder: Path) -> RunSettings | None:
    """Return the settings that lie beside an adapter, or beside the result to which a checkpoint belongs."""
    folder = folder.absolute().parent if folder.name.startswith("checkpoint-") else folder
    try:
        text = (folder / CONFIG_FILE).read_text(encoding="utf-8")
        spec = FinetuneSpec.parse(tomllib.loads(text)).given()
    except (LocalError, OSError, ValueError):
        return None
    data = {"data": DataSource(hash=match[1])} if (match := _DATA_HASH.search(text)) else {}
    return RunSettings(kind=FinetuneSpec.kind, spec=spec, data=data)


def _from_settings(settings: RunSettings | None) -> TrainedPrompts:
    if settings is None:
        return TrainedPrompts()
    spec = settings.spec
    return TrainedPrompts(
        data_hash=settings.data.get("data", DataSource()).hash,
        holds_out_tenth=bool(spec.get("hold_out")) and spec.get("validation") is None,
        has_unknown_start=bool(spec.get("adapter")) or starting_folder(spec) is not None,
        columns=tuple(spec.get("columns") or ()),
        system=spec.get("system") or "",
    )

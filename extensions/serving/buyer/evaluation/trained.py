"""Finds out what an adapter was trained on, so that an evaluation can leave it out."""

from __future__ import annotations

import os
import re
import tomllib
from pathlib import Path

from .....client.record.config_copy import CONFIG_FILE
from .....client.record.entries import DataSource, RunSettings
from .....client.record.store import RunRecord
from .....client.requester.job_index import JobIndex
from .....prepare.datasets.eval_cases import TRAINED_DOCUMENT, TrainedPrompts
from .....prepare.finetuning.settings import CONFIG
from .....prepare.spec import FinetuneSpec
from .....protocol.errors import LocalError
from ..chat.job_adapter import AdapterName, find_job, job_of_folder

_DATA_HASH = re.compile(r"^# data: (\S+)$", re.MULTILINE)


def trained_prompts(record: RunRecord) -> TrainedPrompts:
    """Return what a run's record says about its data. Raises LocalError."""
    return _from_settings(record.settings(), record.document(TRAINED_DOCUMENT, bytes))


def find_trained_prompts(job_index: JobIndex, adapter_name: str) -> TrainedPrompts:
    """Look for the record of an adapter's run, or else for the settings in its folder."""
    source = AdapterName.parse(adapter_name).source
    folder = Path(os.path.expanduser(source))
    try:
        job_log = job_of_folder(job_index, folder) if folder.is_dir() else find_job(job_index, source)
        if job_log is not None and (record := job_index.record(job_log)) is not None:
            return trained_prompts(record)
        text = (folder / CONFIG_FILE).read_text(encoding="utf-8")
        data = {"data": DataSource(hash=match[1])} if (match := _DATA_HASH.search(text)) else {}
        spec = FinetuneSpec.parse(tomllib.loads(text)).given()
        return _from_settings(RunSettings(kind=FinetuneSpec.kind, spec=spec, data=data), None)
    except (LocalError, OSError, ValueError):  # The evaluation then says that the training data is not known.
        return TrainedPrompts()


def _from_settings(settings: RunSettings | None, keys: bytes | None) -> TrainedPrompts:
    if settings is None:
        return TrainedPrompts(keys)
    spec = settings.spec
    return TrainedPrompts(
        keys,
        data_hash=settings.data.get("data", DataSource()).hash,
        holds_out_tenth=bool(spec.get("hold_out")) and spec.get("validation") is None,
        continues_adapter=bool(spec.get("adapter")) or os.path.isfile(os.path.join(spec.get("model", ""), CONFIG)),
    )

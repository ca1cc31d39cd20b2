"""Finds missing files and impossible settings before torch is imported or anything is downloaded.

It refuses only what is wrong for every model and dataset. Preparing the job makes the complete checks.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from ...common.hints import example_fix
from ...prepare.datasets.homes import dataset_homes
from ...prepare.ipfs.uri import is_ipfs
from ...prepare.spec import FinetuneSpec, JobSpec
from ...protocol.errors import LocalError


def check_settings(settings: Mapping[str, Any]) -> None:
    """Raise LocalError for a training setting or a term of the job that is out of range. Other names are skipped."""
    spec, _ = JobSpec.from_keywords({name: value for name, value in settings.items() if name in JobSpec.names()})
    check_data(spec.validation)


def check_data(source: object) -> None:
    """Raise LocalError if `source` is a name that is neither a file nor a dataset."""
    if not isinstance(source, str | os.PathLike) or source == "digits" or is_ipfs(source) or os.path.exists(source):
        return
    from ...prepare.datasets.store import names
    from ...prepare.readers.sources import is_hub_dataset

    if not is_hub_dataset(source) and not any(source in names(home) for home in dataset_homes()):
        fix = example_fix(source) or "check the path; `cyxnode data ls` shows the stored datasets"
        raise LocalError("does not exist", field=os.fspath(source) or "data", fix=fix)


def check_path(path: str | os.PathLike[str] | None, field: str, fix: str = "correct the path") -> None:
    """Raise LocalError if a path is given and does not exist."""
    if path is not None and not os.path.exists(os.path.expanduser(path)):
        raise LocalError(f"{path} does not exist", field=field, fix=example_fix(path) or fix)


def with_run_adapters(settings: Mapping[str, Any], identity: Path | None) -> dict[str, Any]:
    """Return a fine-tuning's `model` and `adapter` among `settings` that name a run, with that run's folder."""
    from ..requester.run_files import model_or_run, path_or_run

    folders = {}
    if isinstance(model := settings.get("model"), str):
        folders["model"] = model_or_run(model, identity, field="model")
    if isinstance(adapter := settings.get("adapter"), str) and adapter:
        folders["adapter"] = str(path_or_run(adapter, "adapter", identity, field="adapter"))
    return {name: folder for name, folder in folders.items() if Path(folder) != Path(settings[name])}


def check_finetuning(spec: FinetuneSpec) -> None:
    """Raise LocalError for a missing file of a fine-tuning."""
    check_data(spec.validation)
    name = spec.model or ""
    if name.startswith((".", "/", "~")) or name.endswith(".gguf") or name.count("/") > 1:
        check_path(name, "model", "give OWNER/NAME of a model on Hugging Face, or a folder written by save_pretrained")
    check_path(
        spec.adapter or None, "adapter", "give the folder of a PEFT adapter, or a run name of `cyxnode job list`"
    )
    check_data(spec.data)


def check_validation(spec: FinetuneSpec) -> None:
    """Raise LocalError for options of the command that need a validation set, if there cannot be one."""
    if os.path.isfile(spec.data or "") and not spec.validation:  # a folder or a stored dataset may have a split
        for name in filter(spec.value, ("best", "eval_steps", "patience")):
            raise LocalError("needs a validation set", field=name, fix="give validation, such as 0.1")

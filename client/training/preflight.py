"""Finds missing files and impossible settings before torch is imported or anything is downloaded.

It refuses only what is wrong for every model and dataset. Preparing the job makes the complete checks.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any

from ...common.files import default_home
from ...frontend.finetuning.settings import FinetuneSettings
from ...frontend.ipfs.uri import is_ipfs
from ...frontend.spec.checks import number, whole
from ...protocol.errors import LocalError
from ...protocol.limits.compute import ACCUMULATION_MAX, GPUS_MAX, LEARNING_RATE_NANO_MAX, STEPS_MAX
from ...protocol.precision import parse_precision
from ...scheduler.buyer.terms import EPOCHS_MAX, terms_of

_INTEGER_RANGES = {
    "epochs": (1, EPOCHS_MAX),
    "max_steps": (1, STEPS_MAX),
    "batch_size": (1, 2**31),
    "accumulation": (1, ACCUMULATION_MAX),
    "gpus": (1, GPUS_MAX),
    "seed": (0, 2**53),
    "warmup": (0, STEPS_MAX),
    "eval_steps": (1, STEPS_MAX),
    "save_steps": (1, STEPS_MAX),
}
_NUMBER_RANGES = {"learning_rate": (1e-12, LEARNING_RATE_NANO_MAX / 1e9), "weight_decay": (0.0, 1.0)}


def check_settings(settings: Mapping[str, Any]) -> None:
    """Raise LocalError for a training setting or a term of the job that is out of range."""
    for name, value in settings.items():
        is_unset = name == "max_steps" and value == -1  # as in transformers
        if name in _INTEGER_RANGES and type(value) is int and not is_unset:
            whole(name, value, *_INTEGER_RANGES[name])
        if name in _NUMBER_RANGES and type(value) in (int, float):
            number(name, value, *_NUMBER_RANGES[name])
    parse_precision(settings.get("precision") or "float32")
    terms_of(settings)
    validation = settings.get("validation")
    if isinstance(validation, float) and not 0 <= validation < 1:
        fix = "give a fraction from 0 to below 1, or a file"
        raise LocalError(f"{validation!r} is not allowed", field="validation", fix=fix)
    check_data(validation)


def check_data(source: object) -> None:
    """Raise LocalError if `source` is a name that is neither a file nor a dataset."""
    if not isinstance(source, str | os.PathLike) or source == "digits" or is_ipfs(source) or os.path.exists(source):
        return
    from ...frontend.datasets.store import names

    if source not in names(default_home()):
        fix = "check the path; `cyxnode data ls` shows the stored datasets"
        raise LocalError("does not exist", field=os.fspath(source) or "data", fix=fix)


def check_path(path: str | os.PathLike[str] | None, field: str, fix: str = "correct the path") -> None:
    """Raise LocalError if a path is given and does not exist."""
    if path is not None and not os.path.exists(os.path.expanduser(path)):
        raise LocalError(f"{path} does not exist", field=field, fix=fix)


def check_finetuning(model: object, data: object, settings: FinetuneSettings, training: Mapping[str, Any]) -> None:
    """Raise LocalError for the settings and files of a fine-tuning."""
    check_settings(training)
    name = os.fspath(model) if isinstance(model, str | os.PathLike) else ""
    if name.startswith((".", "/", "~")) or name.endswith(".gguf") or name.count("/") > 1:
        check_path(name, "model", "give OWNER/NAME of a model on Hugging Face, or a folder written by save_pretrained")
    check_path(settings.adapter, "adapter", "give the folder of a PEFT adapter")
    check_data(data)


def check_validation(data: str, training: Mapping[str, Any]) -> None:
    """Raise LocalError for options of the command that need a validation set, if there cannot be one."""
    if os.path.isfile(data) and not training.get("validation"):  # a folder or a stored dataset may have a split
        for name in filter(training.get, ("best", "eval_steps", "patience")):
            raise LocalError("needs a validation set", field=name, fix="give validation, such as 0.1")

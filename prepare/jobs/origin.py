"""Describes where a prepared job came from, for the record of its run. This module imports no torch."""

from __future__ import annotations

import inspect
import math
import os
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum
from os import PathLike
from typing import TYPE_CHECKING, Any

from ..readers.sources import is_instance
from ..spec import JobSpec

if TYPE_CHECKING:
    from .definition import Job

_TEXT_ATTRIBUTES = ("name_or_path", "reduction")


def _working_directory() -> str:
    try:
        return os.getcwd()
    except OSError:  # It was deleted.
        return ""


@dataclass(frozen=True, slots=True)
class Origin:
    """The settings that a user gave, all settings that applied, and the Python objects among them."""

    given: JobSpec
    resolved: JobSpec
    objects: Mapping[str, dict[str, Any]] = field(default_factory=dict)  # see `describe_object`
    records: Mapping[str, Any] = field(default_factory=dict)  # a fine-tuning's datasets in memory, by setting
    script_seed: int | None = None  # the seed with which a job file was run
    directory: str = field(default_factory=_working_directory)


def job_objects(job: Job) -> dict[str, dict[str, Any]]:
    """Describe the settings of a job that are Python objects."""
    from ..trainers.settings import TrainerData

    values = {name: getattr(job, name) for name in ("model", "data", "validation", "loss", "tokenizer")}
    values |= {"optimizer": job.recipe.optimizer, "scheduler": job.recipe.scheduler}
    if isinstance(job.data, TrainerData):
        trainer = job.data.trainer
        values |= {"data": trainer.train_dataset, "validation": trainer.eval_dataset, "trainer_arguments": trainer.args}
    return describe_objects(values)


def describe_objects(values: Mapping[str, Any]) -> dict[str, dict[str, Any]]:
    return {
        name: describe_object(value)
        for name, value in values.items()
        if not isinstance(value, str | PathLike | int | float | None)
    }


def describe_object(value: Any) -> dict[str, Any]:
    """Return an object's type and its numeric attributes. Free text is left out, since it may be an access token."""
    description: dict[str, Any] = {"type": value.__qualname__ if inspect.isroutine(value) else type(value).__name__}
    if is_instance(value, "torch.optim", "Optimizer"):
        return description | {"param_groups": [_plain_attributes(group) for group in value.param_groups]}
    attributes = _plain_attributes(getattr(value, "__dict__", {}))
    if is_instance(value, "torch.nn", "Module"):
        attributes.pop("training", None)
    return description | {name: attribute for name, attribute in attributes.items() if name != "type"}


def _plain_attributes(attributes: Mapping[str, Any]) -> dict[str, Any]:
    plain: dict[str, Any] = {}
    for name, value in attributes.items():
        if not isinstance(name, str) or name.startswith("_"):
            continue
        if isinstance(value, Enum):
            plain[name] = str(value.value)
        elif _is_number(value) or (name in _TEXT_ATTRIBUTES and type(value) is str):
            plain[name] = value
        elif type(value) is tuple and len(value) == 2 and all(map(_is_number, value)):
            plain[name] = list(value)
    return plain


def _is_number(value: Any) -> bool:
    return type(value) in (bool, int) or (type(value) is float and math.isfinite(value))

"""Reads a sweep from settings that have several values. Each combination of the values is one run.

`{"learning_rate": [1e-4, 3e-4], "rank": [8, 16]}` gives four runs, and the last setting changes fastest. Only a setting
that otherwise takes one number or one choice is read in this way, so `betas` and `target_modules` keep their lists.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping, Sequence
from itertools import product
from typing import Any

from ...common.options import Heading
from ...protocol.errors import LocalError
from ..limits import SWEEP_RUNS_MAX
from .base import Spec
from .setting import Setting
from .value_types import number_or_text

_DEFINING_THE_LOSS = ("loss", "objective", "beta")
_DIGIT_GROUP = re.compile(r"0[0-9]+")  # as in 1,000 or 0,01


def takes_one_value(setting: Setting) -> bool:
    """Return whether a setting takes one number or one choice, and so cannot have a comma or a list of its own."""
    schemas = setting.type.schema.get("anyOf", [setting.type.schema])
    return all(schema.get("type") in ("integer", "number") or "enum" in schema for schema in schemas)


def split_values(name: str, text: str) -> list[int | float | str]:
    """Split the text of a flag at its commas. Raises LocalError if it is rather one number with a comma."""
    parts = [part.strip() for part in text.split(",")]
    if any(map(_DIGIT_GROUP.fullmatch, parts[1:])):
        fix = "write one number with a decimal point and no separator, such as 0.01 or 1000"
        raise LocalError(f"{text!r:.60} is not allowed: a comma separates the values of a sweep", field=name, fix=fix)
    return list(map(number_or_text, parts))


def combinations(kind: type[Spec], values: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return each run's values of the swept settings. Without a sweep, that is one empty entry. Raises LocalError."""
    lists = {}
    for key, value in values.items():
        name = kind.synonyms().get(key, key)
        setting = kind.settings().get(name)
        if isinstance(value, list | tuple | range) and setting is not None and takes_one_value(setting):
            _check_swept(name, setting, key, value)
            lists[key] = value
    if (count := math.prod(map(len, lists.values()))) > SWEEP_RUNS_MAX:
        message = f"the values make {count:,} runs, and a sweep may have {SWEEP_RUNS_MAX}"
        raise LocalError(message, field=", ".join(lists), fix="give fewer values, or start several sweeps")
    return [dict(zip(lists, run_values, strict=True)) for run_values in product(*lists.values())]


def _check_swept(name: str, setting: Setting, key: str, values: Sequence[Any]) -> None:
    if name in _DEFINING_THE_LOSS:
        message = "cannot be swept: it changes the validation loss by which the runs are ranked"
        raise LocalError(message, field=key, fix="give one value, and start one sweep for each")
    if setting.group not in (Heading.TRAINING, Heading.LORA):
        message = "cannot be swept: all runs share their data, hardware and limits, and differ in training and LoRA"
        raise LocalError(message, field=key, fix="give one value")
    if not values or any(value in (None, "") for value in values):
        raise LocalError("lacks a value", field=key, fix="give the values of a sweep, such as 8,16")
    if len(values) <= SWEEP_RUNS_MAX and (repeated := [value for value in values if values.count(value) > 1]):
        raise LocalError(f"has {repeated[0]!r:.60} twice", field=key, fix="give each value once")

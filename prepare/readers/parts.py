"""Recognizes the train, validation and test splits from the names of arrays, folders and datasets."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Literal

from ...protocol.errors import LocalError
from ..datasets.notes import summarize_names

SPLIT_FIX = "give one of them, as data[{0!r}], 'OWNER/DATASET?split={0}' or FOLDER/{0}"
Part = Literal["train", "validation", "test"]
_NAMES: dict[str, Part] = {
    "train": "train",
    "training": "train",
    "validation": "validation",
    "valid": "validation",
    "val": "validation",
    "dev": "validation",
    "test": "test",
    "testing": "test",
}


def part_of(name: str) -> tuple[Part | None, str]:
    """Return the split that a name mentions, or None, and the rest in lowercase: `X_train` gives ("train", "x")."""
    words = re.split(r"[_\W]+", name.lower())
    part = next((_NAMES[word] for word in words if word in _NAMES), None)
    return part, "_".join(word for word in words if word not in _NAMES)


def splits_of(splits: Mapping[str, Any]) -> tuple[Any, Any, tuple[str, ...]]:
    """Return the training set of a `DatasetDict`, its validation set or None, and a note on its other splits."""
    names = {part_of(str(name))[0]: name for name in sorted(splits, key=lambda name: -len(str(name)))}
    if "train" not in names:
        fix = SPLIT_FIX.format(str(next(iter(splits), "train")))
        raise LocalError(f"has the splits {', '.join(map(str, splits))}", field="data", fix=fix)
    train = names["train"]
    validation = names.get("validation", names.get("test"))
    others = [repr(str(name)) for name in splits if name not in (train, validation)]
    notes = (f"the split {str(train)!r} is the training set; left out: {summarize_names(others)}",) if others else ()
    return splits[train], None if validation is None else splits[validation], notes

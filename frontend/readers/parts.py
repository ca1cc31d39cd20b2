"""Recognizes the train, validation and test splits from the names of arrays and folders."""

from __future__ import annotations

import re
from typing import Literal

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

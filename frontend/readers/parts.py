"""What people call the parts of a dataset: names of arrays and folders say which is held out."""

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
    """`X_train` -> ('train', 'x'); a name without a part gives None, and itself in lower case."""
    words = re.split(r"[_\W]+", name.lower())
    part = next((_NAMES[word] for word in words if word in _NAMES), None)
    return part, "_".join(word for word in words if word not in _NAMES)

"""Tells the user what was changed or left out while their data was read."""

from __future__ import annotations

import warnings
from collections.abc import Iterable, Sequence


class DataWarning(UserWarning):
    """The model will not see the data exactly as it was given. `warnings.simplefilter("error", ...)` refuses that."""

    def __init__(self, message: str) -> None:
        super().__init__(message)


def warn(source: str, notes: Iterable[str]) -> None:
    """One warning for each note, every time: a second job on the same data is paid for too."""
    for note in notes:
        printable = "".join(char if char.isprintable() else "?" for char in f"{source}: {note}")
        warnings.warn_explicit(printable, DataWarning, "cyxnode", 0)


def some_of(names: Sequence[str], shown: int = 3) -> str:
    """The first few names, and how many more there are."""
    more = f" and {len(names) - shown:,} more" if len(names) > shown else ""
    return ", ".join(name[:60] for name in names[:shown]) + more

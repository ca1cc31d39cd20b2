"""Tells the user what was changed or left out while their data was read."""

from __future__ import annotations

import warnings
from collections.abc import Iterable, Sequence

from ...protocol.errors import LocalError


class DataWarning(UserWarning):
    """The model will not see the data exactly as it was given. `warnings.simplefilter("error", ...)` refuses that."""

    def __init__(self, message: str) -> None:
        super().__init__(message)


def warn(source: str, notes: Iterable[str]) -> None:
    """Emit a DataWarning for each note. Repeats are not suppressed, since each job on the data costs money."""
    for note in notes:
        printable = "".join(char if char.isprintable() else "?" for char in f"{source}: {note}")
        warnings.warn_explicit(printable, DataWarning, "cyxnode", 0)


def summarize_names(names: Sequence[str], limit: int = 3) -> str:
    """Format the first few names, followed by a count of the rest."""
    suffix = f" and {len(names) - limit:,} more" if len(names) > limit else ""
    return ", ".join(name[:60] for name in names[:limit]) + suffix


def check_one_split(source: str, validation_rows: int) -> None:
    """Raise LocalError if a separate validation source has a training split too, which would flatter its loss."""
    if validation_rows:
        message = "is given as the validation set, and has a training split too"
        raise LocalError(message, field=source, fix="give only one split")

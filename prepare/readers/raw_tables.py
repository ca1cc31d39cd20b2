"""Reads a source for `auto_preprocess`, without the readers' warnings about what that setting takes care of."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from ...executor.data.columns import Columns
from ...protocol.errors import LocalError
from ..datasets.class_checks import date_note
from ..datasets.class_spellings import merged_spellings
from ..datasets.joining import join
from ..datasets.preprocessed import is_scalar_table
from ..datasets.preprocessing import categories_in
from .load import ReadOptions, load, pieces
from .sources import source_label
from .values import NotClassNames, narrowed


def load_raw_table(source: Any, **options: Any) -> Columns:
    """Read a source as `load` does. `options` are fields of `ReadOptions`. Raises LocalError."""
    reading = ReadOptions(**options, keeps_digits=options.get("target_column") is not None)
    notes = list[str]()

    def leave_out_texts(name: str, error: LocalError) -> None:
        if not isinstance(error, NotClassNames) or name in (reading.target_column, *reading.categorical):
            raise error
        notes.append(f"not used (too many or too long texts): {name!r}")

    if reading.keep is None and reading.target_column is not None:
        reading = replace(reading, on_bad_column=leave_out_texts)
    columns = join(pieces(source, reading), source_label(source))
    if reading.keeps_digits and not is_scalar_table(columns):  # Beside arrays, nothing is scaled.
        columns = narrowed(columns)
    return load(without_handled_notes(replace(columns, notes=(*columns.notes, *notes)), reading.target_column))


def without_handled_notes(columns: Columns, target: str | None) -> Columns:
    """Remove the reader's notes on dates and on the spellings of the target's classes."""
    if target is None or not is_scalar_table(columns):
        return columns
    dates = tuple(
        note.partition(", such as")[0] for name in columns.classes for note in date_note(name, columns.classes[name])
    )
    notes = [note for note in columns.notes if not note.startswith(dates)]
    if target in columns.classes and merged_spellings(categories_in(columns, target)):
        notes = [note for note in notes if not (note.startswith(f"column {target!r}") and "two classes" in note)]
    return replace(columns, notes=tuple(notes))

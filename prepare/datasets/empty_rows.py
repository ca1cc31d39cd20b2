"""Leaves out the rows without any value. Only a stored table, and a prediction that fills gaps, keep them."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from ...executor.data.columns import Columns
from ...executor.data.tensors import Array

_NOTE = "rows without any value are no examples"


def empty_rows_notes(places: Array, row_word: str) -> list[str]:
    return [f"{_NOTE}: {len(places):,} left out, first in {row_word} {places[0]}"] if len(places) else []


def without_empty_rows(columns: Columns) -> Columns:
    """Return a stored table without these rows, and without the empty classes and float types that they caused."""
    is_empty = np.ones(columns.rows, bool)
    for name, values in columns.items():
        labels = columns.classes.get(name, ())
        if values.ndim > 1 or not ("" in labels or values.dtype.kind == "f"):
            return columns
        is_empty &= values == labels.index("") if labels else np.isnan(values)
    if is_empty.all() or not is_empty.any():
        return columns
    kept = columns.take(np.flatnonzero(~is_empty))
    arrays, classes = dict(kept), dict(kept.classes)
    for name, values in kept.items():
        if name not in classes:
            are_whole = np.isfinite(values).all() and not (values % 1).any() and abs(values).max() < 2**63
            arrays[name] = values.astype(np.int64) if are_whole else values
        elif (gap := classes[name].index("")) not in values:
            arrays[name], classes[name] = values - (values > gap), tuple(filter(None, classes[name]))
    notes = (*columns.notes, *empty_rows_notes(np.flatnonzero(is_empty) + 1, "row"))
    held_out = int((~is_empty)[columns.rows - columns.held_out :].sum())
    return replace(kept, arrays=arrays, classes=classes, notes=notes, held_out=held_out)

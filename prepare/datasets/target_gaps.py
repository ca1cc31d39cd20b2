"""Finds the rows of a table that have no target.

Among classes, a marker such as `NA` has two readings: North America, or not available. It is a class if it has at least
three rows, and half as many as the average other class. A rarer one stops the job until the user has chosen.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from ...executor.data.columns import Columns
from .cell_values import is_missing
from .notes import summarize_names
from .preprocessing import category_counts, gaps_in

_CLASS_ROWS_MIN = 3
_PLACES_SHOWN = 20


def markers_in(parts: Sequence[Columns], target: str) -> dict[str, str]:
    """Return each marker among a target's classes with its reading: "class", "gap", or "" if it has both."""
    if any(target not in part.classes for part in parts):
        return {}
    counts = sum((category_counts(part, target) for part in parts), Counter[str]())
    classes = {name: count for name, count in counts.items() if not is_missing(name)}
    markers = [name for name in counts if name and name not in classes]
    if all(name.lstrip("-").replace(".", "", 1).isdecimal() for name in classes):
        return dict.fromkeys(markers, "gap")
    rows_min = max(_CLASS_ROWS_MIN, sum(classes.values()) / len(classes) / 2)
    return {name: "class" if counts[name] >= rows_min else "" for name in markers}


def with_markers_read(
    parts: Sequence[Columns], target: str, choice: str | None, skips: bool
) -> tuple[list[Columns], list[str]]:
    """Empty the targets whose marker is a gap, and return notes. `choice` overrules the counts. Raises LocalError."""
    readings = {name: choice or reading for name, reading in markers_in(parts, target).items()}
    gaps = [name for name, reading in readings.items() if reading != "class"]
    classes = [name for name in readings if name not in gaps]
    notes = []
    if classes and not choice:
        fix = "if it means a missing value, give target_markers=gap (--target-markers gap)"
        notes.append(f"{_listing(classes)} is learnt as a class of {target!r}; {fix}")
    if not gaps:
        return list(parts), notes
    emptied_parts = []
    for part in parts:
        labels = tuple("" if label.strip() in gaps else label for label in part.classes[target])
        emptied_parts.append(replace(part, classes={**part.classes, target: labels}))
    if "" in readings.values() and not skips:
        rows, places = _rows_without_target(emptied_parts, target)
        message = f"either {_listing(gaps)} is a class, or column {target!r} is empty in {rows}: {places}"
        fix = "give target_markers=class (--target-markers class), or leave such rows out (--skip-invalid)"
        raise parts[0].refusal(message, fix)
    return emptied_parts, [*notes, f"{_listing(gaps)} is taken for a gap in {target!r}"]


def with_targets(parts: Sequence[Columns], target: str, skips: bool) -> tuple[list[Columns], list[str]]:
    """Return the rows that have a target, and a note that lists the others. Unless `skips`, those raise LocalError."""
    masks = [gaps_in(part, target) for part in parts]
    if not any(mask.any() for mask in masks):
        return list(parts), []
    if any(mask.all() for mask in masks):
        raise parts[0].refusal(f"column {target!r} is empty in all rows of a split", "choose another target")
    rows, places = _rows_without_target(parts, target)
    if not skips:
        fix = "fill it in, or leave such rows out (--skip-invalid)"
        raise parts[0].refusal(f"column {target!r} is empty in {rows}: {places}", fix)
    kept_parts = [part.take(np.flatnonzero(~mask)) for part, mask in zip(parts, masks, strict=True)]
    return kept_parts, [f"left out {rows}, in which {target!r} is empty: {places}"]


def _rows_without_target(parts: Sequence[Columns], target: str) -> tuple[str, str]:
    """Return how many rows have no target, and where the first of them are."""
    places = [part.place(int(row)) for part in parts for row in np.flatnonzero(gaps_in(part, target))]
    listing = summarize_names(sorted(places, key=lambda place: (len(place), place)), _PLACES_SHOWN)
    return f"{len(places):,} of {sum(part.rows for part in parts):,} rows", listing


def _listing(markers: Sequence[str]) -> str:
    return " or ".join(map(repr, markers[:3]))

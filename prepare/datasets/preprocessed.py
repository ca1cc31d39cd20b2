"""Applies the setting `auto_preprocess` to a training set and its validation set."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

import numpy as np
from msgspec import UNSET

from ...executor.data.columns import Columns
from ...executor.data.tensors import Array, as_numeric
from .cell_values import category_of
from .class_spellings import merged_spellings
from .date_columns import are_dates, days_in
from .leaks import SAMPLED_ROWS, find_leaks, leak_notes
from .notes import summarize_names
from .preprocessing import (
    ColumnEncoding,
    Preprocessing,
    categories_in,
    fit_column,
    fit_dates,
    fit_target,
    table_notes,
)
from .table_columns import check_same_units
from .target_gaps import with_markers_read, with_targets
from .targets import check_classes, input_names


@dataclass(frozen=True, slots=True)
class FittedTable:
    """A table's preprocessing, and its raw rows that have a target: the training set, then any validation set."""

    preprocessing: Preprocessing
    parts: list[Columns]
    row_notes: list[str]  # about the rows that may lack a target
    notes: list[str]
    leak_notes: list[str]


def is_scalar_table(columns: Columns) -> bool:
    """Return whether each cell is one number or category, and not an image or another array."""
    return all(column.ndim == 1 for column in columns.values())


def fit_table(
    parts: Sequence[Columns],
    target: str,
    inputs: Sequence[str] | None,
    categorical: Collection[str],
    skips: bool,
    markers: str | None = None,
) -> FittedTable:
    """Fit the preprocessing to the first part. Raises LocalError.

    `skips` and `markers` are the settings `skip_invalid` and `target_markers`.
    """
    names = input_names(parts[0], target, inputs)
    for part in parts[1:]:
        input_names(part, target, names)
        check_same_units(parts[0], part)
    dates = [name for name in names if holds_dates(parts[0], name, categorical)]
    check_classes(parts[0], target, [name for name in names if name not in dates], categorical)
    kept_parts, marker_notes = with_markers_read(parts, target, markers, skips)
    kept_parts, row_notes = with_targets(kept_parts, target, skips)
    kept_parts, spelling_notes = _with_merged_classes(kept_parts, target)
    encodings = tuple((fit_dates if name in dates else fit_column)(kept_parts[0], name) for name in names)
    target_encoding = fit_target(kept_parts, target)
    leaks = _leaks(kept_parts[0], encodings, target_encoding)
    leaking_names = tuple(name for group in leaks for name in group)
    preprocessing = Preprocessing(target=target_encoding, columns=encodings, leaks=leaking_names or UNSET)
    notes = spelling_notes + table_notes(encodings, kept_parts)
    return FittedTable(preprocessing, kept_parts, marker_notes + row_notes, notes, leak_notes(leaks, target))


def holds_dates(columns: Columns, name: str, categorical: Collection[str] = ()) -> bool:
    """Return whether a column has dates or times that its user has not declared to be categories."""
    return name not in categorical and are_dates(columns.classes.get(name, ()))


def _with_merged_classes(parts: list[Columns], target: str) -> tuple[list[Columns], list[str]]:
    if any(target not in part.classes for part in parts):
        return parts, []
    spellings = merged_spellings(category for part in parts for category in categories_in(part, target))
    if not spellings:
        return parts, []
    merged_parts = []
    for part in parts:
        labels = tuple(spellings.get(category_of(label), label) for label in part.classes[target])
        merged_parts.append(replace(part, classes={**part.classes, target: labels}))
    listing = summarize_names([f"{other!r} into {usual!r}" for other, usual in sorted(spellings.items())], 8)
    return merged_parts, [f"classes of {target!r} that differ only in case or spaces are merged: {listing}"]


def _leaks(train: Columns, encodings: Sequence[ColumnEncoding], target: ColumnEncoding) -> list[list[str]]:
    sample = train.take(np.linspace(0, train.rows - 1, min(train.rows, SAMPLED_ROWS), dtype=np.int64))
    values = {}
    unordered = []
    for column in (*encodings, target):
        numbers = _as_numbers(sample, column)
        if numbers is None:
            numbers = np.unique(categories_in(sample, column.name), return_inverse=True)[1].astype(np.float64)
            unordered.append(column.name)
        values[column.name] = numbers
    return find_leaks(values, target.name, unordered)


def _as_numbers(columns: Columns, column: ColumnEncoding) -> Array | None:
    """Return a column's values as numbers, or None if it has categories that are not numbered."""
    if column.date is not UNSET:
        return days_in(columns, column.name, column.date)
    if not column.categories:
        return as_numeric(columns[column.name]).astype(np.float64)
    with suppress(ValueError, OverflowError):
        return np.array([int(category) for category in categories_in(columns, column.name)], np.int32).astype(
            np.float64
        )
    return None


def array_preprocessing(train: Columns) -> Preprocessing:
    """Return the class names and the image format of examples that are used as they are. Raises LocalError."""
    if set(train) != {"x", "y"}:
        raise train.refusal("has no target", "name a table's target column, or put images into one folder per class")
    shape = train["x"].shape
    is_image = bool(train.pixels) and len(shape) == 4 and shape[1] in (1, 3)
    return Preprocessing(
        target=ColumnEncoding(train.target or "y", train.classes.get("y", ())),
        array_column=next(iter(train.inputs), "x"),
        pixels=bool(train.pixels),
        image_shape=(shape[1], shape[2], shape[3]) if is_image else None,
    )

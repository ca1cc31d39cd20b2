"""Reads in-memory data: NumPy arrays, tensors, lists of numbers and the built-in digits dataset.

A pair is treated as inputs `x` and targets `y`, as in Keras and scikit-learn. The columns of a longer tuple are
numbered.
"""

from __future__ import annotations

import gzip
from collections.abc import Collection, Mapping
from dataclasses import replace
from importlib.resources import files
from typing import Any

import numpy as np

from ...executor.data.columns import Columns
from ...executor.data.tensors import Array
from ..datasets.class_checks import NOT_AVAILABLE, date_note
from .values import Classes, column


def columns_of(
    values: Any, source: str = "data", categorical: Collection[str] = (), keeps_digits: bool = False
) -> Columns:
    """Convert an array, a tuple of arrays or a dict of arrays to `Columns`."""
    by_name = {str(name): value for name, value in values.items()} if isinstance(values, Mapping) else None
    parts = by_name if by_name is not None else _numbered(values if isinstance(values, tuple | list) else (values,))
    arrays: dict[str, Array] = {}
    classes: dict[str, Classes] = {}
    for name, value in parts.items():
        arrays[name], labels = column(value, name, source, keeps_digits)
        if labels:
            classes[name] = labels
    notes = [note for name, labels in classes.items() if name not in categorical for note in date_note(name, labels)]
    if "y" not in categorical:
        missing = [label for label in classes.get("y", ()) if label.strip() in NOT_AVAILABLE]
        notes += [f"column 'y' has {label!r}, which looks like a missing value and is a class" for label in missing]
    return Columns(arrays, source, classes, as_tuple=isinstance(values, tuple | list), notes=tuple(notes))


def _numbered(values: tuple[Any, ...] | list[Any]) -> dict[str, Any]:
    names = ("x", "y") if len(values) <= 2 else map(str, range(len(values)))
    return dict(zip(names, values, strict=False))


def bunch_columns(bunch: Any) -> Columns:
    """Convert a scikit-learn `Bunch`, as returned by its `load_*` functions."""
    columns = columns_of((bunch.data, bunch.target))
    names = tuple(map(str, bunch.get("target_names", ())))
    has_class_names = columns["y"].dtype.kind == "i" and columns["y"].min() >= 0 and columns["y"].max() < len(names)
    return replace(columns, classes={"y": names}) if has_class_names else columns


def digits() -> Columns:
    """Load 1,797 images of handwritten digits. x: (1797, 1, 8, 8) float32 in [0, 1]; y: (1797,) int64."""
    lines = gzip.decompress(files(__package__).joinpath("digits.csv.gz").read_bytes()).decode().splitlines()
    table = np.loadtxt(lines, np.int64, delimiter=",")  # its source and licence are in digits.NOTICE
    x = (table[:, :-1] / 16.0).astype(np.float32).reshape(-1, 1, 8, 8)
    return Columns({"x": x, "y": table[:, -1].copy()}, "digits", as_tuple=True)

"""Scales a table's numbers, one-hot encodes its categories and fills its gaps, by statistics of the training rows.

The buyer adds these statistics to a job's result as a tensor, so that the trained model can take raw rows anywhere.

Exported code reads the statistics and names as JSON, so no text of a table becomes code.

A second file could be lost or mismatched. The price of the tensor is that nodes can read the names.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Annotated

import msgspec
import numpy as np
from msgspec import UNSET, UnsetType

from ...executor.data.columns import Columns, check_finite
from ...executor.data.scratch import compute_in_chunks
from ...executor.data.tensors import Array, as_numeric
from ...protocol.errors import LocalError
from .cell_values import category_index, category_of, is_missing
from .date_columns import DateEncoding, date_format, days_in, fit_periods
from .date_values import date_features
from .notes import summarize_names
from .number_formats import NumberFormat
from .table_columns import number_formats_of

RECORD = "cyxnode:preprocessing"
"""The name of the tensor that holds a `Preprocessing`: the bytes of its JSON. Older results have them as float32."""
CATEGORIES_MAX = 100  # per input column
_Scale = Annotated[float, msgspec.Meta(gt=0)]


class ColumnEncoding(msgspec.Struct, frozen=True):
    """How one column is encoded: by its `categories`, as a `date`, or else as `(number - mean) / scale`."""

    name: str
    categories: tuple[str, ...] = ()
    mean: float = 0.0
    scale: _Scale = 1.0
    date: DateEncoding | UnsetType = UNSET  # With it, `mean` and `scale` are in days.
    number: NumberFormat | UnsetType = UNSET  # how the training file wrote the numbers, unless they were plain

    def encode(self, columns: Columns) -> Array:
        """Return the features of each row. A missing number and an unknown category become zeros."""
        if self.categories:
            return np.equal.outer(self.indices(columns), np.arange(len(self.categories))).astype(np.float32)
        if self.date is not UNSET:
            days = days_in(columns, self.name, self.date).tolist()
            return np.array([date_features(day, self.mean, self.scale, self.date.periods) for day in days], np.float32)
        features: Array = np.nan_to_num((_numbers(columns, self.name) - self.mean) / self.scale)
        return features.astype(np.float32)[:, None]

    def indices(self, columns: Columns) -> Array:
        """Return the index of each row's category, or -1 if it is unknown."""
        positions = {category: index for index, category in enumerate(self.categories)}
        values = categories_in(columns, self.name)
        positions |= {value: category_index(value, self.categories) for value in set(values) - positions.keys()}
        return np.array([positions[value] for value in values], np.int64)


class Preprocessing(msgspec.Struct, frozen=True, kw_only=True):
    """How raw examples become a model's inputs, and what its outputs mean."""

    target: ColumnEncoding
    columns: tuple[ColumnEncoding, ...] = ()  # empty if the examples are images or other arrays
    array_column: str = "x"
    pixels: bool = False  # whether the arrays are bytes that the model gets divided by 255
    image_shape: tuple[int, int, int] | None = None  # channels, height and width
    leaks: tuple[str, ...] | UnsetType = UNSET  # the inputs that give the target away

    def inputs(self, columns: Columns) -> Array:
        """Return the input matrix for a table's rows. Raises LocalError."""

        def encode(rows: slice) -> Array:
            part = columns.take(rows)
            return np.concatenate([column.encode(part) for column in self.columns], 1)

        return compute_in_chunks(columns.rows, encode)

    def examples(self, columns: Columns) -> Columns:
        """Return `x` and `y` for a table whose rows all have a target."""
        target = self.target
        y = target.indices(columns) if target.categories else target.encode(columns)[:, 0]
        classes = {"y": target.categories} if target.categories else {}
        arrays = {"x": self.inputs(columns), "y": y}
        return replace(columns, arrays=arrays, classes=classes, as_tuple=True, target=target.name)

    def record(self) -> Array:
        """Return the content of the tensor `RECORD`."""
        return np.frombuffer(msgspec.json.encode(self), np.uint8)


def recorded_preprocessing(weights: Mapping[str, Array]) -> Preprocessing | None:
    """Return the preprocessing that a job's result carries, if any. Raises LocalError."""
    if RECORD not in weights:
        return None
    try:  # Averaging the results of several nodes may add rounding errors.
        return msgspec.json.decode(as_numeric(weights[RECORD]).round().astype(np.uint8).tobytes(), type=Preprocessing)
    except (msgspec.DecodeError, ValueError):
        fix = "give the file that the job produced"
        raise LocalError(f"its tensor {RECORD} is damaged", field="weights", fix=fix) from None


def fit_column(train: Columns, name: str) -> ColumnEncoding:
    """Return a column's most frequent categories, or its mean and standard deviation."""
    if name in train.classes:
        counts = category_counts(train, name)
        return ColumnEncoding(name, tuple(sorted(category for category, _ in counts.most_common(CATEGORIES_MAX))))
    encoding = _fit_numbers(train, name, _numbers(train, name))
    return msgspec.structs.replace(encoding, number=number_formats_of(train).get(name, UNSET))


def fit_dates(train: Columns, name: str) -> ColumnEncoding:
    """Return the encoding of a column of dates or times. Raises LocalError."""
    date = date_format(train, name)
    days = days_in(train, name, date)
    encoding = _fit_numbers(train, name, days)
    date = msgspec.structs.replace(date, periods=fit_periods(days[~np.isnan(days)]))
    return msgspec.structs.replace(encoding, date=date)


def _fit_numbers(train: Columns, name: str, numbers: Array) -> ColumnEncoding:
    numbers = numbers[~np.isnan(numbers)]
    if not len(numbers):
        raise train.refusal(f"column {name!r} is empty in all training rows", "leave it out of the inputs")
    return ColumnEncoding(name, mean=float(numbers.mean()), scale=float(numbers.std()) if np.ptp(numbers) else 1.0)


def fit_target(parts: Sequence[Columns], name: str) -> ColumnEncoding:
    """Return the target's encoding. Its statistics come from the first part, and its class names from all."""
    if name not in parts[0].classes:
        return fit_column(parts[0], name)
    classes = sorted({category for part in parts for category in category_counts(part, name)})
    if len(classes) < 2:
        raise parts[0].refusal(f"column {name!r} has only the class {classes[0]!r}", "choose another target")
    return ColumnEncoding(name, tuple(classes))


def table_notes(encodings: Sequence[ColumnEncoding], parts: Sequence[Columns]) -> list[str]:
    """Describe what happens to the input columns of the training set and of any validation set after it."""
    train = parts[0]
    numbers = [column.name for column in encodings if not column.categories and column.date is UNSET]
    categories = [column for column in encodings if column.categories]
    names_by_change = {
        "numbers scaled to a common range": numbers,
        "gaps filled with the mean": [name for name in numbers if any(gaps_in(part, name).any() for part in parts)],
        "one input for each category": [column.name for column in categories],
        f"only the {CATEGORIES_MAX} most frequent categories are distinguished": [
            column.name for column in categories if (column.indices(train) < 0).any()
        ],
    }
    notes = [f"{change}: {summarize_names(names, 8)}" for change, names in names_by_change.items() if names]
    dates = {column.name: column.date for column in encodings if column.date is not UNSET}
    return notes + [f"inputs from the dates or times in {name!r}: {date.summary()}" for name, date in dates.items()]


def categories_in(columns: Columns, name: str) -> list[str]:
    """Return the category of each row."""
    values, positions = np.unique(columns[name], return_inverse=True)
    categories = list(map(category_of, columns.named(name, values) if name in columns.classes else values))
    return [categories[position] for position in positions.tolist()]


def category_counts(columns: Columns, name: str) -> Counter[str]:
    """Return the number of rows of each category, in the order of their first rows."""
    values, first_rows, row_counts = np.unique(columns[name], return_index=True, return_counts=True)
    labels = columns.named(name, values)
    counts = Counter[str]()
    for index in first_rows.argsort().tolist():
        counts[category_of(labels[index])] += int(row_counts[index])
    return counts


def gaps_in(columns: Columns, name: str) -> Array:
    """Return a mask of the rows in which a column has no value."""
    if name in columns.classes:
        return np.array([not category for category in categories_in(columns, name)])
    return np.asarray(np.isnan(_numbers(columns, name)))


def _numbers(columns: Columns, name: str) -> Array:
    if name in columns.classes and all(map(is_missing, columns.classes[name])):
        return np.full(columns.rows, np.nan)
    if name in columns.classes or columns[name].ndim != 1:
        raise columns.refusal(f"column {name!r} does not hold one number in each row", "write it like 1234.5")
    numbers = as_numeric(columns[name]).astype(np.float64)
    check_finite(replace(columns, arrays={name: np.where(np.isnan(numbers), 0, numbers)}))
    return numbers

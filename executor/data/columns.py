"""A dataset as named columns with one row per example, independent of its file format.

Columns remember their source, so that an error can name the user's file, column and line. The blob that nodes receive
has exactly the same names, dtypes and values.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

import numpy as np

from ...protocol.errors import LocalError
from ..limits import COLUMNS_MAX, DATASET_MAX_BYTES, EXAMPLES_MAX, LOADED_MAX_BYTES, TENSOR_NAME_MAX_CHARS
from .scratch import in_pieces, spooled_tensors, take_rows
from .shuffle import permutation
from .tensors import TYPES, Array, BadTensors, as_numeric, read_tensors, type_name, write_tensors

HELD_OUT = 0.2
"""The default fraction of examples in the validation set."""
IGNORED = -100  # the target that cross_entropy ignores by default
PLAN = "cyxnode.batch_plan"  # the only tensor of a blob that is not a column; see `plan.py`
_SPLIT_SEED = 20
_FLOAT32_MAX = np.finfo(np.float32).max


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class Columns(Mapping[str, Array]):
    """A mapping from column names to arrays, in source order. The first dimension of each array is the example."""

    arrays: Mapping[str, Array]
    source: str = "data"  # the name used in errors: a file path, or 'data'
    classes: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """The class names of each column that was encoded from text labels."""
    places: Array | None = None
    """Each example's one-based position in the source, or None if all examples are present in order."""
    in_lines: bool = False  # whether `places` are line numbers rather than row numbers
    held_out: int = 0  # the size of the source's own validation split, which is stored last
    as_tuple: bool = False  # whether the source gave tuples, so that its batches are tuples, too
    inputs: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """If `x` was built from a table: its source columns in order, each with its class names."""
    notes: tuple[str, ...] = ()
    """Messages for the user about anything that the reader changed or skipped."""
    size: tuple[int, int] | None = None  # height and width to which images were resized
    target: str | None = None  # the source column of `y`, if that came from a table
    pixels: bool | None = None  # whether a uint8 `x` holds images; None until a job has decided

    def __post_init__(self) -> None:
        if not 1 <= len(self.arrays) <= COLUMNS_MAX:
            raise self.refusal(f"has {len(self.arrays)} columns", f"from 1 to {COLUMNS_MAX}")
        rows = {name: len(array) if array.ndim else 0 for name, array in self.arrays.items()}
        first = next(iter(rows))
        for name, array in self.arrays.items():
            if not 1 <= len(name) <= TENSOR_NAME_MAX_CHARS:
                fix = f"from 1 to {TENSOR_NAME_MAX_CHARS} characters"
                raise self.refusal(f"has a column whose name has {len(name)} characters", fix)
            if type_name(array) not in TYPES:
                raise self.refusal(f"column {name!r} holds {type_name(array)}", "store numbers")
            if rows[name] != rows[first]:
                counts = f"column {first!r} has {rows[first]} examples, {name!r} has {rows[name]}"
                raise self.refusal(counts, "give both the same first dimension")
        if not 1 <= rows[first] <= EXAMPLES_MAX:
            raise self.refusal(f"has {rows[first]} examples", f"from 1 to {EXAMPLES_MAX}")

    def __getitem__(self, name: str) -> Array:
        return self.arrays[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self.arrays)

    def __len__(self) -> int:
        return len(self.arrays)

    def __eq__(self, other: object) -> bool:
        """Compare column names and their order, dtypes, shapes, bytes and classes."""
        return (
            isinstance(other, Columns)
            and list(self) == list(other)
            and dict(self.classes) == dict(other.classes)
            and all(type_name(self[name]) == type_name(other[name]) for name in self)
            and all(self[name].shape == other[name].shape for name in self)
            and all(self[name].tobytes() == other[name].tobytes() for name in self)
        )

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        summary = ", ".join(f"{name}: {type_name(array)} {list(array.shape[1:])}" for name, array in self.items())
        return f"<{self.rows} examples of {self.source}: {summary}>"

    @property
    def rows(self) -> int:
        """The number of examples."""
        return len(next(iter(self.arrays.values())))

    def take(self, rows: Array | slice) -> Columns:
        """Select examples in the given order, keeping their positions in the source."""
        arrays = (
            {name: array[rows] for name, array in self.items()} if isinstance(rows, slice) else take_rows(self, rows)
        )
        numbers = np.arange(*rows.indices(self.rows)) if isinstance(rows, slice) else np.asarray(rows)
        places = numbers + 1 if self.places is None else self.places[rows]
        return replace(self, arrays=arrays, places=places, held_out=0)

    def batch(self, rows: Array | slice) -> tuple[Array, ...] | dict[str, Array]:
        """Return the selected examples as a tuple or a dict, whichever the source used."""
        arrays = dict(self.take(rows))
        return tuple(arrays.values()) if self.as_tuple else arrays

    def named(self, name: str, numbers: Array) -> Array:
        """Map class indices to names. An unknown index, which hubs use for hidden labels, becomes an empty string."""
        labels = self.classes[name]
        numbers = as_numeric(numbers)
        is_known = (numbers >= 0) & (numbers < len(labels))
        return np.array([*labels, ""])[np.where(is_known, numbers, len(labels)).astype(np.int64)]

    def place(self, row: int) -> str:
        """Describe an example's position in the source, such as "line 12"."""
        place = row + 1 if self.places is None else self.places[row]
        return f"{'line' if self.in_lines else 'row'} {place}"

    def refusal(self, message: str, fix: str) -> LocalError:
        """Build a LocalError that names the source."""
        return LocalError(message, field=self.source, fix=fix)


def check_same_schema(first: Columns, part: Columns) -> None:
    """Raise LocalError unless both datasets have the same columns, dtypes and example shapes."""
    for name in [*first, *part]:
        if name not in part or name not in first:
            raise first.refusal(f"column {name!r} is missing in some examples", "give all examples the same columns")
        if (type_name(first[name]), first[name].shape[1:]) != (type_name(part[name]), part[name].shape[1:]):
            first_spec = f"{type_name(first[name])} {list(first[name].shape[1:])}"
            part_spec = f"{type_name(part[name])} {list(part[name].shape[1:])}"
            raise first.refusal(
                f"column {name!r} starts as {first_spec} and continues as {part_spec}",
                "use one dtype and shape for the whole column",
            )


def split(columns: Columns, held_out: float = HELD_OUT, seed: int = _SPLIT_SEED) -> tuple[Columns, Columns | None]:
    """Split a dataset into a training set and a validation set, which is None if the fraction `held_out` is 0.

    A source's own split is kept. Otherwise the split depends only on the seed and the number of examples, so the same
    data gives the same blobs everywhere. Examples with one source position, such as the turns of a conversation, stay
    together.
    """
    check_validation_fraction(held_out)
    if held_out == 0:
        return columns.take(slice(columns.rows - columns.held_out)), None
    if columns.held_out:
        border = columns.rows - columns.held_out
        return columns.take(slice(border)), columns.take(slice(border, None))
    train_rows, validation_rows = split_rows(columns.rows, held_out, columns.source, seed, columns.places)
    return columns.take(train_rows), columns.take(validation_rows)


def check_validation_fraction(held_out: float) -> None:
    """Raise LocalError unless `held_out` is a valid validation fraction."""
    if not 0 <= held_out < 1:
        raise LocalError(f"is {held_out}", field="validation", fix="give a fraction of the examples, such as 0.2, or 0")


def split_rows(
    rows: int, held_out: float, source: str = "data", seed: int = _SPLIT_SEED, groups: Array | None = None
) -> tuple[Array, Array]:
    """Return the row indices for training and for validation. Rows with equal `groups` stay together."""
    if groups is not None:
        group_ids, group_of_row = np.unique(groups, return_inverse=True)
        if len(group_ids) < rows:
            is_validation = np.isin(group_of_row, split_rows(len(group_ids), held_out, source, seed)[1])
            return np.flatnonzero(~is_validation), np.flatnonzero(is_validation)
    validation_count = int(rows * held_out)
    if validation_count == 0:
        fix = f"at least {int(1 / held_out)} are needed for a validation split, or disable it with validation=0"
        raise LocalError(f"has {rows} examples", field=source, fix=fix)
    order = permutation(seed, 0, rows)
    return order[validation_count:], order[:validation_count]


def check_finite(
    columns: Columns, names: Iterable[str] | None = None, largest: np.floating[Any] = _FLOAT32_MAX
) -> None:
    """Raise LocalError for the first NaN, or value beyond `largest`, which defaults to the float32 maximum."""
    for name in columns if names is None else names:
        array = columns[name]
        if not array.size or as_numeric(array[:1]).dtype.kind not in "fc":
            continue
        if all(_is_surely_within(as_numeric(array[piece]), largest) for piece in in_pieces(array)):
            continue
        pieces = (np.abs(as_numeric(array[piece])) <= largest for piece in in_pieces(array))  # false for NaN
        bad_rows = np.flatnonzero(~np.concatenate([piece.reshape(len(piece), -1).all(axis=1) for piece in pieces]))
        if not len(bad_rows):
            continue
        suffix = f" (and {len(bad_rows) - 1} more)" if len(bad_rows) > 1 else ""
        location = f"{columns.place(int(bad_rows[0]))}{suffix}"
        if np.isnan(as_numeric(array[bad_rows[0] : bad_rows[0] + 1])).any():
            fix = "fill it in, or remove the example or the column; --auto-preprocess fills the gaps of a table"
            raise columns.refusal(f"column {name!r} has a missing value in {location}", fix)
        message = f"column {name!r} has a number that is infinite or too large for float32 in {location}"
        raise columns.refusal(message, "scale the column down, or remove the example")


def _is_surely_within(values: Array, largest: np.floating[Any]) -> bool:
    """Return whether real numbers are all within `largest`. The extremes propagate NaN, and need no copy."""
    return values.dtype.kind == "f" and bool(-largest <= values.min() and values.max() <= largest)


def blob(columns: Columns, **extra_tensors: Array) -> bytes | memoryview:
    """Serialize the columns as canonical safetensors. Raises LocalError for data that nodes would reject."""
    check_finite(columns, largest=np.finfo(np.float64).max)
    tensors = {**columns, **extra_tensors}
    size = sum(array.nbytes for array in tensors.values())
    if size > DATASET_MAX_BYTES:
        raise columns.refusal(f"has {size >> 20} MiB", f"at most {DATASET_MAX_BYTES >> 20} MiB")
    try:
        return write_tensors(tensors) if size <= LOADED_MAX_BYTES else spooled_tensors(tensors)
    except BadTensors as error:
        raise columns.refusal(str(error), "convert it to another dtype") from None


def read(data: bytes, source: str = "data") -> Columns:
    """Return a blob's columns as views, sorted by name. Raises LocalError if the blob is malformed."""
    try:
        tensors = read_tensors(data)
    except BadTensors as error:
        raise LocalError(str(error), field=source, fix="import the dataset again") from None
    return Columns({name: tensors[name] for name in sorted(tensors) if name != PLAN}, source)

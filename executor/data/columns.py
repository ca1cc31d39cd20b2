"""A dataset in memory: named columns, one row an example, whatever it came from.

Columns remember where they come from, so that a refusal can name the user's own file, column and line. What they hold
is what a node will get: a blob has the same names, types and bits.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

import numpy as np

from ...protocol.errors import LocalError
from ..limits import COLUMNS_MAX, DATASET_MAX_BYTES, EXAMPLES_MAX, LOADED_MAX_BYTES, TENSOR_NAME_MAX_CHARS
from .scratch import in_pieces, spooled_tensors, taken
from .shuffle import permutation
from .tensors import TYPES, Array, BadTensors, as_numeric, read_tensors, type_name, write_tensors

HELD_OUT = 0.2
IGNORED = -100  # the target that cross_entropy ignores by default
PLAN = "cyxnode.batch_plan"  # the one tensor of a blob that is no column: see `plan.py`
_SPLIT_SEED = 20
_FLOAT32_MAX = np.finfo(np.float32).max


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class Columns(Mapping[str, Array]):
    """Name -> array, in the order of the source. All arrays have the same first dimension: the examples."""

    arrays: Mapping[str, Array]
    source: str = "data"  # what the user calls it: the path of a file, or 'data'
    classes: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """Of a column that was text: the names of its class numbers."""
    places: Array | None = None
    """Where each example stands in the source, counted from 1; None while all are there in their order."""
    in_lines: bool = False  # whether places are lines of a text file, and not rows
    held_out: int = 0  # examples at the end that the source itself keeps for validation
    as_tuple: bool = False  # whether the source gave tuples, so that its batches are tuples, too
    inputs: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """Of an x that was made of a table: its columns in their order, with the names of their classes."""
    notes: tuple[str, ...] = ()
    """What the reader changed or left out, as sentences for the user."""
    size: tuple[int, int] | None = None  # height and width to which its pictures were resized
    target: str | None = None  # of a y that was made of a table: its column
    pixels: bool | None = None  # whether an x of bytes holds pictures; None until a training has decided that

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
        """Equal names in the same order, types, bits and classes."""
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
        held = ", ".join(f"{name}: {type_name(array)} {list(array.shape[1:])}" for name, array in self.items())
        return f"<{self.rows} examples of {self.source}: {held}>"

    @property
    def rows(self) -> int:
        """Examples."""
        return len(next(iter(self.arrays.values())))

    def take(self, rows: Array | slice) -> Columns:
        """Some examples, in that order, which remember their places."""
        arrays = {name: one[rows] for name, one in self.items()} if isinstance(rows, slice) else taken(self, rows)
        numbers = np.arange(*rows.indices(self.rows)) if isinstance(rows, slice) else np.asarray(rows)
        places = numbers + 1 if self.places is None else self.places[rows]
        return replace(self, arrays=arrays, places=places, held_out=0)

    def batch(self, rows: Array | slice) -> tuple[Array, ...] | dict[str, Array]:
        """Some examples in the shape that the source gives them."""
        taken = dict(self.take(rows))
        return tuple(taken.values()) if self.as_tuple else taken

    def named(self, name: str, numbers: Array) -> Array:
        """Class numbers as their names; nothing for a number that has none, as hubs mark what is not told."""
        labels = self.classes[name]
        numbers = as_numeric(numbers)
        known = (numbers >= 0) & (numbers < len(labels))
        return np.array([*labels, ""])[np.where(known, numbers, len(labels)).astype(np.int64)]

    def place(self, row: int) -> str:
        """Where an example stands, as the user would look for it."""
        place = row + 1 if self.places is None else self.places[row]
        return f"{'line' if self.in_lines else 'row'} {place}"

    def refusal(self, message: str, fix: str) -> LocalError:
        """An error that names the source."""
        return LocalError(message, field=self.source, fix=fix)


def check_alike(first: Columns, part: Columns) -> None:
    """Raises LocalError unless both have the same columns, of the same types and shapes."""
    for name in [*first, *part]:
        if name not in part or name not in first:
            raise first.refusal(f"column {name!r} is missing in some examples", "give all examples the same columns")
        if (type_name(first[name]), first[name].shape[1:]) != (type_name(part[name]), part[name].shape[1:]):
            was, then = (f"{type_name(one[name])} {list(one[name].shape[1:])}" for one in (first, part))
            raise first.refusal(
                f"column {name!r} starts as {was} and continues as {then}",
                "use one dtype and shape for the whole column",
            )


def split(columns: Columns, held_out: float = HELD_OUT, seed: int = _SPLIT_SEED) -> tuple[Columns, Columns | None]:
    """Examples to train on, and others to validate with; the latter are None when `held_out`, a share, is 0.

    A source that has its own split keeps it. Else the split is a fixed function of seed and number, so that the same
    data gives the same blobs everywhere. Examples from one place, such as the turns of a conversation, stay together.
    """
    check_share(held_out)
    if held_out == 0:
        return columns.take(slice(columns.rows - columns.held_out)), None
    if columns.held_out:
        border = columns.rows - columns.held_out
        return columns.take(slice(border)), columns.take(slice(border, None))
    trained, held = split_rows(columns.rows, held_out, columns.source, seed, columns.places)
    return columns.take(trained), columns.take(held)


def check_share(held_out: float) -> None:
    """Raises LocalError unless it is a share that can be held out."""
    if not 0 <= held_out < 1:
        raise LocalError(f"is {held_out}", field="validation", fix="give a fraction of the examples, such as 0.2, or 0")


def split_rows(
    rows: int, held_out: float, source: str = "data", seed: int = _SPLIT_SEED, groups: Array | None = None
) -> tuple[Array, Array]:
    """The row numbers to train on, and those to hold out. Rows with equal `groups` are on the same side."""
    if groups is not None and len((found := np.unique(groups, return_inverse=True))[0]) < rows:
        is_held = np.isin(found[1], split_rows(len(found[0]), held_out, source, seed)[1])
        return np.flatnonzero(~is_held), np.flatnonzero(is_held)
    held = int(rows * held_out)
    if held == 0:
        fix = f"at least {int(1 / held_out)} are needed for a validation split, or disable it with validation=0"
        raise LocalError(f"has {rows} examples", field=source, fix=fix)
    order = permutation(seed, 0, rows)
    return order[held:], order[:held]


def check_finite(
    columns: Columns, names: Iterable[str] | None = None, largest: np.floating[Any] = _FLOAT32_MAX
) -> None:
    """Raises LocalError for the first number that is missing, or beyond `largest`: models compute in float32."""
    for name in columns if names is None else names:
        array = columns[name]
        if not array.size or as_numeric(array[:1]).dtype.kind not in "fc":
            continue
        pieces = (np.abs(as_numeric(array[piece])) <= largest for piece in in_pieces(array))  # false for NaN
        bad = np.flatnonzero(~np.concatenate([piece.reshape(len(piece), -1).all(axis=1) for piece in pieces]))
        if not len(bad):
            continue
        more = f" (and {len(bad) - 1} more)" if len(bad) > 1 else ""
        where = f"{columns.place(int(bad[0]))}{more}"
        if np.isnan(as_numeric(array[bad[0] : bad[0] + 1])).any():
            fix = "fill it in, or remove the example or the column"
            raise columns.refusal(f"column {name!r} has a missing value in {where}", fix)
        message = f"column {name!r} has a number that is infinite or too large for float32 in {where}"
        raise columns.refusal(message, "scale the column down, or remove the example")


def blob(columns: Columns, **more: Array) -> bytes | memoryview:
    """What nodes get: canonical safetensors, one tensor a column. Raises LocalError for what no node would take."""
    check_finite(columns, largest=np.finfo(np.float64).max)
    tensors = {**columns, **more}
    size = sum(array.nbytes for array in tensors.values())
    if size > DATASET_MAX_BYTES:
        raise columns.refusal(f"has {size >> 20} MiB", f"at most {DATASET_MAX_BYTES >> 20} MiB")
    try:
        return write_tensors(tensors) if size <= LOADED_MAX_BYTES else spooled_tensors(tensors)
    except BadTensors as error:
        raise columns.refusal(str(error), "convert it to another dtype") from None


def read(data: bytes, source: str = "data") -> Columns:
    """The columns of a blob, by name, as views. Raises LocalError on anything that `blob` would not have written."""
    try:
        tensors = read_tensors(data)
    except BadTensors as error:
        raise LocalError(str(error), field=source, fix="import the dataset again") from None
    return Columns({name: tensors[name] for name in sorted(tensors) if name != PLAN}, source)

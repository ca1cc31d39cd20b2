"""The manifest of a stored dataset, which describes its columns, splits and statistics."""

from __future__ import annotations

import math
from typing import Annotated, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType

from ...executor.data.tensors import TYPES
from ...executor.limits import (
    CLASS_NAME_MAX_CHARS,
    CLASSES_MAX,
    COLUMNS_MAX,
    DATASET_MAX_BYTES,
    EXAMPLES_MAX,
    MANIFEST_MAX_BYTES,
    NOTE_MAX_CHARS,
    NOTES_MAX,
)
from ...protocol.causes import cause_of
from ...protocol.errors import LocalError
from ...protocol.stored import refuse_newer
from ...protocol.units import CidText
from .number_formats import NumberFormat

Name = Annotated[str, Meta(min_length=1, max_length=CLASS_NAME_MAX_CHARS)]
Label = Annotated[str, Meta(max_length=CLASS_NAME_MAX_CHARS)]
Side = Annotated[int, Meta(ge=0, le=2**40)]
Pixels = Annotated[int, Meta(ge=1, le=2**16)]
Count = Annotated[int, Meta(ge=0, le=EXAMPLES_MAX)]


class Statistics(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The minimum, maximum, mean and standard deviation of a column's finite values, or None if it has none."""

    least: float | None
    most: float | None
    mean: float | None
    deviation: float | None
    missing: Side  # The number of NaN or infinite values.


class Column(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Describes one column. `shape` is the shape of a single example."""

    name: Name
    dtype: str
    shape: Annotated[tuple[Side, ...], Meta(max_length=7)]
    cid: CidText  # The content ID of the column's file.
    statistics: Statistics
    classes: Annotated[tuple[Label, ...], Meta(max_length=CLASSES_MAX)] = ()
    number_format: NumberFormat | UnsetType = UNSET  # how the source wrote the numbers, unless they were plain

    @property
    def row_bytes(self) -> int:
        """The size of one example in bytes."""
        return TYPES[self.dtype].itemsize * math.prod(self.shape)


class Manifest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Describes a stored dataset."""

    version: Literal[1] = 1
    source: Annotated[str, Meta(max_length=4_096)]
    rows: Annotated[int, Meta(ge=1, le=EXAMPLES_MAX)]
    splits: Annotated[dict[Name, tuple[Count, Count]], Meta(max_length=8)]
    """Maps each split's name to its first row and its exclusive end."""
    as_tuple: bool
    columns: Annotated[tuple[Column, ...], Meta(min_length=1, max_length=COLUMNS_MAX)]
    notes: Annotated[tuple[Annotated[str, Meta(max_length=NOTE_MAX_CHARS)], ...], Meta(max_length=NOTES_MAX)] = ()
    """Warnings about data that was changed or omitted when the dataset was added."""
    picture_size: tuple[Pixels, Pixels] | None = None  # The height and width to which images were resized.
    date_order: Annotated[str, Meta(max_length=4)] | UnsetType = UNSET  # for dates that do not show theirs

    @property
    def size(self) -> int:
        """The total size of all columns in bytes."""
        return self.rows * sum(column.row_bytes for column in self.columns)


class _ManifestVersion(msgspec.Struct):
    """The one field that a manifest of every version has."""

    version: int = 1


DATASET_VERSION = 1
_DECODER = msgspec.json.Decoder(Manifest)


def encode_manifest(manifest: Manifest) -> bytes:
    """Encode a manifest as JSON."""
    return msgspec.json.encode(manifest)


def decode_manifest(data: bytes, source: str = "manifest") -> Manifest:
    """Decode and validate a manifest from untrusted bytes. Raises LocalError."""
    try:
        if len(data) > MANIFEST_MAX_BYTES:
            raise ValueError(f"has more than {MANIFEST_MAX_BYTES >> 20} MiB")
        refuse_newer(
            "the dataset", msgspec.json.decode(data, type=_ManifestVersion).version, DATASET_VERSION, field=source
        )
        manifest = _DECODER.decode(data)
        _check(manifest)
    except (ValueError, RecursionError) as error:  # msgspec's errors are ValueErrors
        reason = cause_of(error)
        raise LocalError(f"is not a dataset: {reason}", field=source, fix="add the dataset again") from None
    return manifest


def _check(manifest: Manifest) -> None:
    """Check the constraints that the field types cannot express. Raises ValueError."""
    names = [column.name for column in manifest.columns]
    if len(set(names)) != len(names):
        raise ValueError("two columns have the same name")
    if any(column.dtype not in TYPES for column in manifest.columns):
        raise ValueError("a column has an unknown dtype")
    if manifest.size > DATASET_MAX_BYTES:
        raise ValueError("its rows exceed the maximum dataset size")
    if any(not first <= end <= manifest.rows for first, end in manifest.splits.values()):
        raise ValueError("a part has rows that do not exist")

"""The names, types, classes and number formats of the columns that a model has learnt without `auto_preprocess`.

The buyer adds this record to the metadata of a job's result, so a prediction does not depend on the training data.
"""

from __future__ import annotations

from typing import Annotated

import msgspec
import numpy as np

from ...executor.data.columns import Columns
from ...executor.data.tensors import TYPES, type_name
from ...protocol.errors import LocalError
from .number_formats import NumberFormat
from .table_columns import TableColumns

INPUTS = "cyxnode:inputs"
"""The key in a weights file's metadata."""
_Size = Annotated[int, msgspec.Meta(ge=0)]


class InputRecord(msgspec.Struct, frozen=True, kw_only=True, tag=INPUTS):
    """The fields of `TableColumns` that say how other data is read and encoded."""

    arrays: dict[str, tuple[str, tuple[_Size, ...]]]  # the dtype, and the shape of one example
    inputs: dict[str, tuple[str, ...]]
    classes: dict[str, tuple[str, ...]]
    number_formats: dict[str, NumberFormat]
    target: str | None
    as_tuple: bool
    size: tuple[int, int] | None
    pixels: bool | None


def input_record(train: Columns) -> bytes:
    """Return the record of a training set, or nothing unless it is a table with cells of single values."""
    if not isinstance(train, TableColumns) or not (train.inputs or any(array.ndim == 1 for array in train.values())):
        return b""
    record = InputRecord(
        arrays={name: (type_name(array), array.shape[1:]) for name, array in train.items()},
        inputs=dict(train.inputs),
        classes=dict(train.classes),
        number_formats=dict(train.number_formats),
        target=train.target,
        as_tuple=train.as_tuple,
        size=train.size,
        pixels=train.pixels,
    )
    return msgspec.json.encode(record)


def recorded_encoding(record: str) -> Columns:
    """Return one blank example that stands for the training set, like `encoding_of`. Raises LocalError."""
    try:
        fields = msgspec.structs.asdict(msgspec.json.decode(record, type=InputRecord))
        layout = fields.pop("arrays").items()
        arrays = {name: np.broadcast_to(np.zeros((), TYPES[dtype]), (1, *shape)) for name, (dtype, shape) in layout}
    except (ValueError, KeyError):
        fix = "give the file that the job produced"
        raise LocalError(f"its metadata {INPUTS} is damaged", field="weights", fix=fix) from None
    return TableColumns(arrays, "weights", **fields)

"""Reads sources that yield one example at a time: PyTorch datasets, lists and generators.

An example is a tuple, a dict or a single value. Its fields are arrays, images, numbers or text.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Any

import numpy as np

from ...executor.data.columns import Columns
from ...executor.limits import PIECE_MAX_BYTES
from ...protocol.errors import LocalError
from .arrays import columns_of

_PIECE_EXAMPLES = 256  # The approximate number of examples per piece. Pieces of large examples have fewer.


def example_pieces(dataset: Any) -> Iterator[Columns]:
    """Yield the examples of an iterable or a map-style dataset, collated into pieces."""
    examples = iter(dataset) if hasattr(dataset, "__iter__") else (dataset[index] for index in range(len(dataset)))
    row = 0
    while chunk := list(islice(examples, 1)):
        size = max(1, sum(_size(part) for part in _fields_of(chunk[0]).values()))
        chunk += islice(examples, min(_PIECE_EXAMPLES, PIECE_MAX_BYTES // size))
        yield _collate(chunk, row)
        row += len(chunk)


def _size(part: Any) -> int:
    if hasattr(part, "nbytes"):
        return int(part.nbytes)
    if hasattr(part, "getbands"):
        return np.asarray(part).nbytes
    return 8 * len(part) if isinstance(part, list) else 8


def _fields_of(example: Any) -> dict[Any, Any]:
    """Return an example's fields, keyed by name or position."""
    if isinstance(example, Mapping):
        return dict(example)
    return dict(enumerate(example if isinstance(example, tuple | list) else (example,)))


def _image_to_array(part: Any) -> Any:
    """Convert a Pillow image to a channels-first array. Other values are returned unchanged."""
    if not hasattr(part, "getbands"):
        return part
    pixels = np.asarray(part)
    return pixels[None] if pixels.ndim == 2 else np.moveaxis(pixels, -1, 0)


def _collate(examples: list[Any], row: int) -> Columns:
    """Stack examples into one piece. `row` is the index of the first example in the source."""
    records = [_fields_of(example) for example in examples]
    for index, parts in enumerate(records):
        if set(parts) != set(records[0]):
            message = f"row {row + index + 1} has different fields than row {row + 1}"
            raise LocalError(message, field="data", fix="give each example the same fields")
    arrays = {name: _stack([_image_to_array(parts[name]) for parts in records], name, row) for name in records[0]}
    return columns_of(arrays if isinstance(examples[0], Mapping) else tuple(arrays.values()))


def _stack(values: list[Any], name: Any, row: int) -> Any:
    try:
        shapes = [np.shape(value) for value in values]
    except ValueError:
        fix = "return a flat tuple or dict of tensors"
        raise LocalError(
            f"field {name!r} of an example holds arrays of several shapes", field="data", fix=fix
        ) from None
    for index, shape in enumerate(shapes):
        if shape != shapes[0]:
            message = f"row {row + index + 1} has shape {list(shape)}, row {row + 1} has {list(shapes[0])}"
            fix = f"pad or resize field {name!r} to one shape, or give a DataLoader whose collate_fn pads each batch"
            raise LocalError(message, field="data", fix=fix)
    if not hasattr(values[0], "detach"):
        return values
    import torch

    return torch.stack(values)


def has_transform(dataset: Any) -> bool:
    """Return whether a Hugging Face dataset has a transform from `with_transform`."""
    return bool(dataset.format["type"] == "custom")

"""Sources that give examples one by one: datasets of torch, lists and generators.

An example is a tuple, a dict, or one value; its parts are arrays, pictures, numbers or texts.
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

_TOGETHER = 256  # examples that are put into one piece, unless they are large


def example_pieces(dataset: Any, source: str = "data") -> Iterator[Columns]:
    """The examples of anything that can be iterated, or has a length and gives example `i` for `dataset[i]`."""
    examples = iter(dataset) if hasattr(dataset, "__iter__") else (dataset[at] for at in range(len(dataset)))
    row = 0
    while some := list(islice(examples, 1)):
        size = max(1, sum(_size(part) for part in _parts(some[0]).values()))
        some += islice(examples, min(_TOGETHER, PIECE_MAX_BYTES // size))
        yield _collate(some, row, source)
        row += len(some)


def _size(part: Any) -> int:
    if hasattr(part, "nbytes"):
        return int(part.nbytes)
    return np.asarray(part).nbytes if hasattr(part, "getbands") else 8 * len(part) if isinstance(part, list) else 8


def _parts(example: Any) -> dict[Any, Any]:
    """An example's parts, by name or place."""
    if isinstance(example, Mapping):
        return dict(example)
    return dict(enumerate(example if isinstance(example, tuple | list) else (example,)))


def _plain(part: Any) -> Any:
    """A picture as an array, its colours first, as torch wants them; all else as it is."""
    if not hasattr(part, "getbands"):
        return part
    pixels = np.asarray(part)
    return pixels[None] if pixels.ndim == 2 else np.moveaxis(pixels, -1, 0)


def _collate(examples: list[Any], row: int, source: str) -> Columns:
    """One piece of examples, the first of which is number `row` of the source."""
    split = [_parts(example) for example in examples]
    for at, parts in enumerate(split):
        if set(parts) != set(split[0]):
            message = f"row {row + at + 1} has different fields than row {row + 1}"
            raise LocalError(message, field=source, fix="give each example the same fields")
    stacked = {name: _stack([_plain(parts[name]) for parts in split], name, row, source) for name in split[0]}
    return columns_of(stacked if isinstance(examples[0], Mapping) else tuple(stacked.values()), source)


def _stack(values: list[Any], name: Any, row: int, source: str) -> Any:
    try:
        shapes = [np.shape(value) for value in values]
    except ValueError:
        fix = "return a flat tuple or dict of tensors"
        raise LocalError(
            f"field {name!r} of an example holds arrays of several shapes", field=source, fix=fix
        ) from None
    for at, shape in enumerate(shapes):
        if shape != shapes[0]:
            message = f"row {row + at + 1} has shape {list(shape)}, row {row + 1} has {list(shapes[0])}"
            fix = f"pad or resize field {name!r} to one shape, or give a DataLoader whose collate_fn pads each batch"
            raise LocalError(message, field=source, fix=fix)
    if not hasattr(values[0], "detach"):
        return values
    import torch

    return torch.stack(values)

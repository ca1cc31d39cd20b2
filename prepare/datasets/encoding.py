"""Encodes validation and prediction data in the same way as the training data.

The result has the same columns in the same order, the same class indices, and images of the same size and colour mode.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

import numpy as np

from ...executor.data.columns import Columns, check_finite
from ...executor.data.scratch import compute_in_chunks, in_pieces
from ...executor.data.tensors import Array
from ...protocol.causes import shortened
from .joining import renumbered
from .targets import stack_columns

# The weights of Pillow's convert("L"), times 2^16.
_LUMA = np.array([19595, 38470, 7471], np.uint32).reshape(1, 3, 1, 1)
_CHANNELS = (1, 3, 4)
_GREY_SIDE_MIN = 8
_GREY_LEVEL_MIN = 32


def are_pixels(column: Array) -> bool:
    """Return whether a column holds uint8 images, which `ToTensor` would divide by 255.

    An image either has channels, first or last, and values above 1, or is a single plane that is neither tiny nor dark.
    This excludes tables, one-hot codes and masks.
    """
    shape = column.shape[1:]
    if column.dtype != np.uint8 or len(shape) < 2:
        return False
    has_channels = len(shape) > 2 and (shape[-3] in _CHANNELS or shape[-1] in _CHANNELS)
    if not has_channels and min(shape[-2:]) < _GREY_SIDE_MIN:
        return False
    level = 2 if has_channels else _GREY_LEVEL_MIN
    return any(column[piece].max(initial=0) >= level for piece in in_pieces(column))


def encoding_of(train: Columns) -> Columns:
    """Return a single example of `train`, which is enough to encode other data in the same way."""
    return train.take(np.zeros(1, np.int64))


def text_columns(train: Columns) -> list[str]:
    """Return the names of the source columns that contained class names."""
    names = [name for name, labels in train.inputs.items() if labels]
    return [*names, *(train.target if name == "y" and train.target else name for name in train.classes)]


def encoded_like(other: Columns, train: Columns) -> Columns:
    """Encode `other` with the columns of `train`. Raises LocalError if a column or a class does not match."""
    is_table = bool(train.inputs) and (not other.as_tuple or set(train.inputs) <= set(other))
    arrays = {}
    for name in train:
        source_name = train.target if is_table and name == "y" and train.target else name
        if is_table and name == "x":
            arrays[name] = inputs_like(other, train)
        else:
            _check_present(other, [source_name])
            arrays[name] = column_like(other, source_name, train.classes.get(name, ()), train[name])
    if "x" in arrays and arrays["x"].dtype != train["x"].dtype and (train.pixels or are_pixels(arrays["x"])):
        message = f"has inputs of {arrays['x'].dtype}, and the training data of {train['x'].dtype}"
        raise other.refusal(message, "give both as bytes, or both scaled in the same way")
    return replace(train, arrays=arrays, source=other.source, places=other.places, in_lines=other.in_lines, notes=())


def inputs_like(other: Columns, train: Columns) -> Array:
    """Build the input matrix `x` from a table, for a model trained on the columns `train.inputs`."""
    _check_present(other, train.inputs)
    check_finite(other, train.inputs)
    arrays = {name: column_like(other, name, labels, train["x"]) for name, labels in train.inputs.items()}
    return stack_columns(replace(other, arrays=arrays), list(arrays))


def column_like(other: Columns, name: str, labels: tuple[str, ...], train_column: Array) -> Array:
    """Convert one column to the class indices of `labels`, or to the colour mode of the images in `train_column`."""
    column = other[name]
    other_labels = other.classes.get(name, ())
    if other_labels and not labels:
        raise other.refusal(
            f"column {name!r} holds text, but in the training data it holds numbers", "give it the same dtype"
        )
    if not other_labels or other_labels == labels:
        return match_channels(column, train_column)
    indices = {label: index for index, label in enumerate(labels)}
    if indices.keys().isdisjoint(other_labels) and all(
        label.isdecimal() and int(label) < len(labels) for label in other_labels
    ):
        indices = {label: int(label) for label in other_labels}  # The labels already are class indices.
    unknown = np.isin(column, [index for index, label in enumerate(other_labels) if label not in indices])
    if unknown.any():
        position = np.unravel_index(unknown.argmax(), unknown.shape)
        unknown_label = other_labels[column[position]]
        location = other.place(int(position[0]))
        message = f"column {name!r} has {unknown_label!r} in {location}, which is not in the training data"
        raise other.refusal(message, shortened(f"the known values are {', '.join(labels)}", 200))
    return renumbered(column, np.array([indices.get(label, -1) for label in other_labels]))


def match_channels(column: Array, train_column: Array) -> Array:
    both = (column, train_column)
    if any(array.dtype != np.uint8 or array.ndim != 4 for array in both) or {array.shape[1] for array in both} != {
        1,
        3,
    }:
        return column
    if train_column.shape[1] == 3:
        return compute_in_chunks(len(column), lambda rows: column[rows].repeat(3, axis=1))
    return compute_in_chunks(
        len(column), lambda rows: ((column[rows] * _LUMA).sum(1, keepdims=True) + 0x8000 >> 16).astype(np.uint8)
    )


def _check_present(other: Columns, names: Iterable[str]) -> None:
    for name in names:
        if name not in other:
            raise other.refusal(f"has no column {name!r}, which the model was trained on", "add it")

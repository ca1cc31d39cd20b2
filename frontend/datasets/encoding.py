"""Reads further data as the training data was read: the same columns in the same order, the same class numbers, and
pictures of the same size and colours. Validation and prediction both go through here."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

import numpy as np

from ...executor.data.columns import Columns, check_finite
from ...executor.data.scratch import computed, in_pieces
from ...executor.data.tensors import Array
from ...protocol.causes import shortened
from .joining import renumbered
from .targets import side_by_side

_LUMA = np.array([19595, 38470, 7471], np.uint32).reshape(1, 3, 1, 1)  # as Pillow's convert("L") has it, scale 2^16
_CHANNELS = (1, 3, 4)
_GREY_SIDE_MIN = 8
_GREY_LEVEL_MIN = 32


def are_pixels(column: Array) -> bool:
    """Whether a column holds pictures as bytes, which `ToTensor` would divide by 255: channels first or last and more
    than 0 and 1, or one plane that is neither tiny nor dark. Tables, one-hot codes and masks are none."""
    shape = column.shape[1:]
    if column.dtype != np.uint8 or len(shape) < 2:
        return False
    has_channels = len(shape) > 2 and (shape[-3] in _CHANNELS or shape[-1] in _CHANNELS)
    if not has_channels and min(shape[-2:]) < _GREY_SIDE_MIN:
        return False
    level = 2 if has_channels else _GREY_LEVEL_MIN
    return any(column[piece].max(initial=0) >= level for piece in in_pieces(column))


def encoding_of(train: Columns) -> Columns:
    """One example of `train`, which is all that the functions here need of it."""
    return train.take(np.zeros(1, np.int64))


def text_columns(train: Columns) -> list[str]:
    """The columns of its source that held class names."""
    names = [name for name, labels in train.inputs.items() if labels]
    return [*names, *(train.target if name == "y" and train.target else name for name in train.classes)]


def encoded_like(other: Columns, train: Columns) -> Columns:
    """`other` with the columns of `train`. Raises LocalError for a column or a class that does not match."""
    is_table = bool(train.inputs) and (not other.as_tuple or set(train.inputs) <= set(other))
    arrays = {}
    for name in train:
        own = train.target if is_table and name == "y" and train.target else name
        if is_table and name == "x":
            arrays[name] = inputs_like(other, train)
        else:
            _check_present(other, [own])
            arrays[name] = column_like(other, own, train.classes.get(name, ()), train[name])
    if "x" in arrays and arrays["x"].dtype != train["x"].dtype and (train.pixels or are_pixels(arrays["x"])):
        message = f"has inputs of {arrays['x'].dtype}, and the training data of {train['x'].dtype}"
        raise other.refusal(message, "give both as bytes, or both scaled in the same way")
    return replace(train, arrays=arrays, source=other.source, places=other.places, in_lines=other.in_lines, notes=())


def inputs_like(other: Columns, train: Columns) -> Array:
    """The `x` that a table gives for a model that has learnt from the columns `train.inputs`."""
    _check_present(other, train.inputs)
    check_finite(other, train.inputs)
    arrays = {name: column_like(other, name, labels, train["x"]) for name, labels in train.inputs.items()}
    return side_by_side(replace(other, arrays=arrays), list(arrays))


def column_like(other: Columns, name: str, labels: tuple[str, ...], trained: Array) -> Array:
    """One column, with the class numbers of `labels`, or the colours of the pictures `trained`."""
    column = other[name]
    own = other.classes.get(name, ())
    if own and not labels:
        raise other.refusal(
            f"column {name!r} holds text, but in the training data it holds numbers", "give it the same dtype"
        )
    if not own or own == labels:
        return _recoloured(column, trained)
    numbers = {label: number for number, label in enumerate(labels)}
    if numbers.keys().isdisjoint(own) and all(label.isdecimal() and int(label) < len(labels) for label in own):
        numbers = {label: int(label) for label in own}  # the class numbers themselves
    unknown = np.isin(column, [number for number, label in enumerate(own) if label not in numbers])
    if unknown.any():
        at = np.unravel_index(unknown.argmax(), unknown.shape)
        message = (
            f"column {name!r} has {own[column[at]]!r} in {other.place(int(at[0]))}, which is not in the training data"
        )
        raise other.refusal(message, shortened(f"the known values are {', '.join(labels)}", 200))
    return renumbered(column, np.array([numbers.get(label, -1) for label in own]))


def _recoloured(column: Array, trained: Array) -> Array:
    both = (column, trained)
    if any(one.dtype != np.uint8 or one.ndim != 4 for one in both) or {one.shape[1] for one in both} != {1, 3}:
        return column
    if trained.shape[1] == 3:
        return computed(len(column), lambda rows: column[rows].repeat(3, axis=1))
    return computed(
        len(column), lambda rows: ((column[rows] * _LUMA).sum(1, keepdims=True) + 0x8000 >> 16).astype(np.uint8)
    )


def _check_present(other: Columns, names: Iterable[str]) -> None:
    for name in names:
        if name not in other:
            raise other.refusal(f"has no column {name!r}, which the model was trained on", "add it")

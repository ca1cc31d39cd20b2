"""Converts a column's values to an array, by the same rules for every kind of source.

Tensors keep the dtype that the user chose. Other floats become float32 and other integers int64, except that
multidimensional uint8 and bool arrays are unchanged. Text becomes class indices, in sorted order of the names.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import numpy as np

from ...executor.data.columns import Columns
from ...executor.data.scratch import convert_dtype
from ...executor.data.tensors import BFLOAT16, Array
from ...executor.limits import CLASS_NAME_MAX_CHARS, CLASSES_MAX
from ...protocol.errors import LocalError

Classes = tuple[str, ...]
LEAVE_OUT = "name the other columns in inputs=[…] (--columns)"


def column(values: Any, name: str, source: str, keeps_digits: bool = False) -> tuple[Array, Classes]:
    """Return a column as an array, with its class names if it held text."""
    if hasattr(values, "detach"):
        if str(values.layout) != "torch.strided":
            raise LocalError(f"column {name!r} is {values.layout}", field=source, fix="call to_dense() on it")
        return tensor_values(values), ()
    if isinstance(values, np.ma.MaskedArray):
        values = np.ma.filled(values.astype(np.float64), np.nan)
    try:
        array = np.asarray(values)
    except ValueError:
        raise LocalError(
            f"column {name!r} has examples of different shapes", field=source, fix="truncate or pad"
        ) from None
    if array.ndim == 0:
        problem = f"column {name!r} is a single {type(values).__name__}"
        raise LocalError(problem, field=source, fix="give a value for each example")
    if array.dtype.kind in "OUST" and array.ndim == 1 and all(isinstance(value, str) for value in array):
        texts = array.tolist()
        labels = class_names(set(texts), name, source)
        indices = {label: index for index, label in enumerate(labels)}
        return np.array([indices[text] for text in texts], np.int64), labels
    return numbers(array, name, source, keeps_digits), ()


def tensor_values(tensor: Any) -> Array:
    """Convert a tensor to an array of the same dtype. NumPy has no bfloat16, so its raw bits are kept."""
    tensor = tensor.detach().cpu().contiguous()
    if str(tensor.dtype) == "torch.bfloat16":
        import torch

        return np.asarray(tensor.view(torch.int16).numpy().view(BFLOAT16))
    return np.asarray(tensor.resolve_conj().numpy())


def numbers(array: Array, name: str, source: str, keeps_digits: bool = False) -> Array:
    """Convert a numeric array to a dtype that models accept, or see `ReadOptions`. Raises LocalError for others."""
    match array.dtype.kind:
        case "f" if keeps_digits and array.ndim == 1:
            return array.astype(np.float64, copy=False)
        case "f":
            with np.errstate(over="ignore"):  # infinity is refused later, by its row
                return convert_dtype(array, np.float32) if array.size else array.astype(np.float32)
        case "c":
            return array.astype(np.complex64, copy=False)
        case "b" | "i" | "u":
            if array.ndim > 1 and array.dtype.itemsize == 1 and array.dtype.kind != "i":
                return array
            if array.dtype == np.uint64 and array.size and int(array.max()) > np.iinfo(np.int64).max:
                message = f"column {name!r} has {array.max()}, which does not fit in int64"
                raise LocalError(message, field=source, fix="make it smaller")
            return convert_dtype(array, np.int64) if array.size else array.astype(np.int64)
    if array.dtype.kind == "O" and array.size:
        non_numbers = ((index, item) for index, item in enumerate(array.flat) if not isinstance(item, int | float))
        index, item = next(non_numbers, (0, None))
        problem = f"{type(item).__name__} ({str(item)[:40]!a}) in row {index * len(array) // array.size + 1}"
        raise LocalError(f"column {name!r} holds {problem}", field=source, fix="store numbers or texts, all alike")
    raise LocalError(f"column {name!r} holds {array.dtype}", field=source, fix="store numbers or texts")


def narrowed(columns: Columns) -> Columns:
    """Return columns that were read with `keeps_digits` as they are read without it."""
    names = [name for name, values in columns.items() if values.ndim == 1 and values.dtype == np.float64]
    return replace(
        columns, arrays={**columns, **{name: numbers(columns[name], name, columns.source) for name in names}}
    )


def class_names(texts: set[str], name: str, source: str) -> Classes:
    """Return the sorted class names. Raises LocalError if there are too many, or one is too long."""
    longest = max(texts, key=len, default="")
    if len(texts) > CLASSES_MAX or len(longest) > CLASS_NAME_MAX_CHARS:
        raise texts_error(longest, name, source)
    return tuple(sorted(texts))


class NotClassNames(LocalError):
    """A column holds ids or free texts, which a table's default inputs do without."""


def texts_error(example: str, name: str, source: str) -> LocalError:
    """Return the error for a column whose texts are too many or too long to be class names."""
    fix = f"{LEAVE_OUT}, or convert it to numbers first, for example with a tokenizer"
    return NotClassNames(f"column {name!r} holds texts, not classes: {example[:40]!r}…", field=source, fix=fix)

"""Builds inputs `x` and targets `y` from a user's columns, in the form that the model and its loss expect.

Harmless mismatches are corrected, such as shape (N,) for (N, 1), or integers where a loss needs floats. Data that would
silently train the wrong thing is rejected with an error that names the user's columns.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from typing import Literal

import numpy as np

from ...executor.data.columns import IGNORED, Columns, check_finite
from ...executor.data.scratch import compute_in_chunks, convert_dtype, in_pieces
from ...executor.data.tensors import Array, as_numeric
from ...protocol.causes import shortened
from .cell_values import is_missing
from .class_checks import NOT_AVAILABLE, date_fix, first_date, is_perhaps_missing
from .notes import warn
from .target_gaps import markers_in

TargetKind = Literal["classes", "numbers"]
"""The targets that a loss expects: class indices (cross entropy), or values shaped like the output (MSE)."""


def select_columns(
    columns: Columns, target: str | None, inputs: Sequence[str] | None, categorical: Collection[str] = ()
) -> Columns:
    """Return `x` and `y` if there is a target. Otherwise return the columns in `inputs`, or all columns."""
    if target is not None:
        return pair(columns, target, inputs, categorical)
    if inputs is None:
        return columns
    _check_names(columns, inputs)
    classes = {name: labels for name, labels in columns.classes.items() if name in inputs}
    return replace(columns, arrays={name: columns[name] for name in inputs}, classes=classes)


def _check_names(columns: Columns, names: Sequence[str]) -> None:
    for name in names:
        if name not in columns:
            raise columns.refusal(f"has no column {name!r}", f"it has {shortened(', '.join(columns), 200)}")


def pair(
    columns: Columns, target: str, inputs: Sequence[str] | None = None, categorical: Collection[str] = ()
) -> Columns:
    """Return the columns `x` and `y` for predicting `target` from `inputs`, by default from all other columns.

    Scalar columns are stacked into `x` in order. An array column, such as images, must be the only input. `categorical`
    names the columns that the user has declared to hold classes.
    """
    names = input_names(columns, target, inputs)
    check_finite(columns, [*names, target])
    _check_target(columns, target, target in categorical)
    check_classes(columns, target, names, categorical)
    arrays = {"x": stack_columns(columns, names), "y": columns[target]}
    classes = {"y": columns.classes[target]} if target in columns.classes else {}
    input_classes = {name: columns.classes.get(name, ()) for name in names}
    return replace(columns, arrays=arrays, classes=classes, as_tuple=True, inputs=input_classes, target=target)


def input_names(columns: Columns, target: str, inputs: Sequence[str] | None) -> list[str]:
    """Return `inputs`, or else all columns but the target. Raises LocalError if a column is missing."""
    names = [name for name in columns if name != target] if inputs is None else list(inputs)
    _check_names(columns, [target, *names])
    if not names or target in names:
        raise columns.refusal(f"leaves no input columns to predict {target!r} from", "name other columns as inputs")
    return names


def _check_target(columns: Columns, target: str, is_categorical: bool) -> None:
    """Reject missing targets. A marker that is frequent, or in a column declared categorical, is a class."""
    labels = columns.classes.get(target, ())
    suspects = [label for label in labels if is_missing(label) or is_perhaps_missing(label)]
    readings = markers_in([columns], target) if suspects and columns[target].ndim == 1 else {}
    for label in suspects:
        if not len(rows := np.flatnonzero(columns[target] == labels.index(label))):
            continue
        place = columns.place(int(rows[0]))
        fix = "fill it in, or remove the line"
        if not label.strip():
            raise columns.refusal(f"column {target!r} is empty in {place}", fix)
        problem = f"column {target!r} has {label!r} in {place}"
        reading = readings.get(label.strip(), "class") if label.strip() in NOT_AVAILABLE else "class"
        if reading == "gap":
            raise columns.refusal(f"{problem}, which is a missing value", fix)
        if not reading and not is_categorical:
            fix += f"; if it is a class name, give categorical=[{target!r}] (--categorical)"
            raise columns.refusal(f"{problem}, which is a missing value or a class", fix)
        warn(columns.source, [f"{problem}, which becomes a class; if it is a missing value, remove those examples"])


def check_classes(columns: Columns, target: str, names: list[str], categorical: Collection[str]) -> None:
    """Reject text columns that are not categorical: dates, and identifiers that differ in every row."""
    for name in (*names, target):
        if name not in categorical and (date := first_date(columns.classes.get(name, ()))):
            raise columns.refusal(f"column {name!r} has dates or times, such as {date!r}", date_fix(name))
    for name in names:
        if len(columns.classes.get(name, ())) == columns.rows > 2:
            message = f"column {name!r} has a different text in each row, so nothing can be learned from it"
            others = [other for other in names if other != name]
            raise columns.refusal(message, shortened(f"exclude it: inputs={others}"))


def stack_columns(columns: Columns, names: list[str]) -> Array:
    """Stack scalar columns into a float32 matrix in the order of `names`. A single array column is returned as is."""
    if len(names) == 1 and columns[names[0]].ndim > 1:
        return columns[names[0]]
    for name in names:
        if columns[name].ndim > 1:
            message = f"column {name!r} has examples of shape {list(columns[name].shape[1:])}, not scalars"
            raise columns.refusal(message, f"use it as the only input: inputs=[{name!r}]")
        _warn_of_rounding(columns, name)
    return compute_in_chunks(
        columns.rows, lambda rows: np.stack([as_numeric(columns[name][rows]).astype(np.float32) for name in names], 1)
    )


def _warn_of_rounding(columns: Columns, name: str) -> None:
    """Warn of integers that float32 cannot hold, such as timestamps, of which neighbours become equal."""
    if columns[name].dtype.kind not in "iu":
        return
    rows = rows_where(columns[name], lambda values: values.astype(np.float32) != values)
    if len(rows):
        places = ", ".join(columns.place(int(row)) for row in rows[:5]) + (", …" if len(rows) > 5 else "")
        problem = f"column {name!r} has an integer that float32 rounds; subtract an offset, or scale it"
        warn(columns.source, [f"{len(rows)} of {columns.rows} examples ({places}): {problem}"])


def fit_targets(columns: Columns, output: Sequence[int], target_kind: TargetKind, ignored: int = IGNORED) -> Columns:
    """Convert `y` to suit a model whose output for one example has the shape `output`.

    For classification, the first dimension of `output` is the class dimension, as in `cross_entropy`.
    """
    y = columns["y"]
    y = (
        _class_targets(columns, y, tuple(output), ignored)
        if target_kind == "classes"
        else _regression_targets(columns, y, tuple(output))
    )
    return replace(columns, arrays={**columns, "y": y})


def _class_targets(columns: Columns, y: Array, output: tuple[int, ...], ignored: int) -> Array:
    if y.dtype.kind == "f" and y.shape[1:] == output:
        return y  # a probability for each class
    if y.ndim == 2 and y.shape[1] == 1 and len(output) == 1:
        y = y[:, 0]
    if len(output) > 1 and y.shape[1:] == output[:-1] != output[1:]:
        message = (
            f"has targets of shape {list(y.shape[1:])}, the model outputs {list(output)}, and the class dimension "
            "must come first"
        )
        raise columns.refusal(message, "let the model return output.movedim(-1, 1)")
    fractional_rows = rows_where(y, lambda values: values != values.astype(np.int64))
    if len(fractional_rows):
        row = int(fractional_rows[0])
        message = f"has {y[row]} in {columns.place(row)}, but this loss expects class indices"
        raise columns.refusal(message, "use a regression loss, such as mse_loss")
    y = convert_dtype(y, np.int64)
    classes = output[0] if output else 0
    invalid_rows = rows_where(y, lambda values: ((values < 0) | (values >= classes)) & (values != ignored))
    if not len(invalid_rows):
        return y
    labels = y[y != ignored]
    low = int(labels.min())
    high = int(labels.max())
    problem = f"{columns.place(int(invalid_rows[0]))} is out of range for the model's {classes} outputs"
    if low == 1 and high == classes:
        message = f"has classes from 1 to {high}, but outputs count from 0: {problem}"
        raise columns.refusal(message, "subtract 1 from the targets")
    unlabelled = f"number the classes from 0; if {low} means unlabelled, give a loss with ignore_index={low}"
    fix = unlabelled if low < 0 else f"give the last layer {high + 1} outputs"
    raise columns.refusal(f"has classes from {low} to {high}: {problem}", fix)


def rows_where(array: Array, test: Callable[[Array], Array]) -> Array:
    """Return the indices of the rows in which `test` is true for any element."""
    masks = (test(array[piece]) for piece in in_pieces(array))
    return np.flatnonzero(np.concatenate([values.reshape(len(values), -1).any(axis=1) for values in masks]))


def _regression_targets(columns: Columns, y: Array, output: tuple[int, ...]) -> Array:
    if "y" in columns.classes:
        names = ", ".join(columns.classes["y"][:3])
        raise columns.refusal(f"targets are classes ({names}, …), not numbers", "use cross_entropy as the loss")
    y = convert_dtype(y, np.float32) if y.dtype.kind in "iubf" else y
    if y.shape[1:] == output:
        return y
    if [side for side in y.shape[1:] if side != 1] == [side for side in output if side != 1]:
        return y.reshape(len(y), *output)
    target_shape = list(y.shape[1:])
    output_shape = list(output)
    raise columns.refusal(
        f"has targets of shape {target_shape}, but the model outputs {output_shape}", "change the model's last layer"
    )

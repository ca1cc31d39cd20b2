"""Splits examples so that the training set has no duplicate of a validation example.

Two settings keep duplicates together:

- `auto_preprocess` compares the input columns, and its `validation` fraction counts distinct inputs. Data with fewer
  than 50 of them is split as usual, since the model has to see each. A separate `validation` file is not compared.
- `hold_out` takes a tenth of the distinct prompts, and at most 200. Records that share an answer move together, in
  groups of up to 32 prompts.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import blake2b

import numpy as np

from ...executor.data.columns import Columns, split, split_rows
from ...executor.data.scratch import in_pieces
from ...executor.data.tensors import Array

DISTINCT_INPUTS_MIN = 50
"""Fewer distinct inputs are combinations of a few categories, each of which the model has to see."""


def split_distinct(
    columns: Columns, fraction: float, target: str | None, inputs: Sequence[str] | None
) -> tuple[Columns, Columns | None, list[str]]:
    """Return the training set, the validation set and notes. Without duplicates, the sets are those of `split`."""
    names = [name for name in inputs or columns if name in columns and name != (target or "y")]
    if not fraction or not names:
        return *split(columns, fraction), []
    groups = _first_equal_rows(columns, names)
    distinct_count = len(np.unique(groups))
    if distinct_count == columns.rows:
        return *split(columns, fraction), []
    if distinct_count < DISTINCT_INPUTS_MIN or (distinct_count * fraction < 1 and not columns.held_out):
        note = f"only {distinct_count:,} inputs differ, so those of the validation set may also be trained on"
        return *split(columns, fraction), [note]
    if columns.held_out:
        return _without_shared(columns, groups)
    train_rows, validation_rows = split_rows(columns.rows, fraction, columns.source, groups=groups)
    note = f"{columns.rows - distinct_count:,} of {columns.rows:,} examples repeat an earlier input"
    return columns.take(train_rows), columns.take(validation_rows), [f"{note}; no validation input is trained on"]


def _without_shared(columns: Columns, groups: Array) -> tuple[Columns, Columns | None, list[str]]:
    """Keep the source's own validation split, and leave its inputs out of the training."""
    train, validation = split(columns)
    is_shared = np.isin(groups[: train.rows], groups[train.rows :])
    if not is_shared.any():
        return train, validation, []
    if is_shared.all():
        return train, validation, ["the validation set has every training input, so it is no fair test"]
    note = f"{is_shared.sum():,} training examples are left out, since the validation set has their inputs"
    return train.take(np.flatnonzero(~is_shared)), validation, [note]


def _first_equal_rows(columns: Columns, names: Sequence[str]) -> Array:
    """Return for each row the first row that has the same bytes in the named columns."""
    digests = bytearray()
    for rows in in_pieces(max((columns[name] for name in names), key=lambda array: array.nbytes)):
        parts = (np.ascontiguousarray(columns[name][rows]) for name in names)
        for row in np.concatenate([part.reshape(len(part), -1).view(np.uint8) for part in parts], 1):
            digests += blake2b(row.tobytes(), digest_size=8).digest()
    _, first_rows, positions = np.unique(np.frombuffer(digests, np.uint64), return_index=True, return_inverse=True)
    return np.asarray(first_rows[positions])

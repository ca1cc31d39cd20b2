"""Splits examples so that the training set has no duplicate of a validation example.

Examples are compared by their inputs, and the `validation` fraction counts distinct ones. Data without duplicates is
split exactly as `columns.split` does it. A fine-tuning also compares single answers; see `finetuning/holding_out.py`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from hashlib import blake2b

import numpy as np

from ...executor.data.columns import Columns, split, split_rows
from ...executor.data.scratch import in_pieces
from ...executor.data.tensors import Array, as_numeric
from ...protocol.errors import LocalError
from .notes import warn

DISTINCT_INPUTS_MIN = 50
"""Fewer distinct rows can be combinations of a few categories, each of which the model has to see."""
_REPEATS_MIN = 5  # If each combination occurs this often on average, new data has hardly any others.
_CODE_COLUMNS_MAX = 8  # A city has a name and a postal code, but a row of many varied whole numbers is no category.
_TOKENS = "input_ids"
_DERIVED_SUFFIXES = ("label", "labels", "_mask", "token_type_ids", "position_ids", "decoder_input_ids")


def split_distinct(
    columns: Columns, fraction: float, target: str | None, inputs: Sequence[str] | None, origins: Array | None = None
) -> tuple[Columns, Columns | None, list[str]]:
    """Return the training set, the validation set and notes. Examples with equal `origins` also stay together."""
    if not fraction:
        return *split(columns, fraction), []
    origins = columns.places if origins is None else origins
    groups, notes = duplicate_groups(columns, fraction, target, inputs, None if columns.held_out else origins)
    if columns.held_out:  # The source's own validation split stays, and the training loses its inputs.
        train, validation = split(columns, fraction)
        if groups is None or validation is None:
            return train, validation, notes
        return _leave_out(train, validation, groups[: train.rows], groups[train.rows :], of_validation=False)
    groups = origins if groups is None else groups
    train_rows, validation_rows = split_rows(columns.rows, fraction, columns.source, groups=groups)
    return columns.take(train_rows), columns.take(validation_rows), notes


def keep_apart(
    train: Columns, validation: Columns, target: str | None, *, has_fixed_batches: bool
) -> tuple[Columns, Columns, list[str]]:
    """Leave the inputs of a separate validation set out of the training, and return both sets and notes.

    If the training's batches are fixed, as by a DataLoader, the validation set loses the shared inputs instead.
    """
    names = [name for name in train if name in validation and name not in (target, "y")]
    if not names:
        return train, validation, []
    train_digests, validation_digests = (_row_digests(part, names) for part in (train, validation))
    first_rows = np.unique(train_digests, return_index=True)[1]
    if _are_categories(train, names, first_rows):
        return train, validation, [_few_inputs_note(len(first_rows))]
    return _leave_out(train, validation, train_digests, validation_digests, of_validation=has_fixed_batches)


def warn_of_shared_batches(train: Columns, validation: Columns, own_column: str) -> None:
    """Warn if the batches of a Trainer's two sets share inputs, whatever their padding. `own_column` is no input."""
    names = [name for name in train if name != own_column and not name.endswith(_DERIVED_SUFFIXES)]

    def digests_of(columns: Columns) -> Iterator[int]:
        masks = [columns.get(name.replace(_TOKENS, "attention_mask")) if _TOKENS in name else None for name in names]
        for row in range(columns.rows):
            inputs = (
                columns[name][row][mask[row] != 0]
                if mask is not None and mask.shape == columns[name].shape
                else columns[name][row]
                for name, mask in zip(names, masks, strict=True)
            )
            yield digest_of(b"".join(values.tobytes() for values in inputs))

    trained = set(digests_of(train))
    if names and (count := sum(digest in trained for digest in digests_of(validation))):
        _warn_of_shared("eval_dataset", count, validation.rows)


def duplicate_groups(
    columns: Columns, fraction: float, target: str | None, inputs: Sequence[str] | None, origins: Array | None
) -> tuple[Array | None, list[str]]:
    """Return a number for each example that its duplicates share, or None if none need to stay together, and notes."""
    names = [name for name in inputs or columns if name in columns and name != (target or "y")]
    if not names or (groups := equal_groups(_row_digests(columns, names), origins)) is None:
        return None, []
    distinct_count = len(np.unique(groups))
    if distinct_count == 1 or _are_categories(columns, names, groups):
        return None, [_few_inputs_note(distinct_count)]
    if distinct_count * fraction < 1 and not columns.held_out:
        message = f"has only {distinct_count:,} distinct inputs, which are too few for a validation split"
        raise LocalError(message, field=columns.source, fix="disable it with validation=0")
    count = len(np.unique(origins)) if origins is not None else columns.rows
    note = f"{count - distinct_count:,} of {count:,} examples repeat an earlier input"
    return groups, [f"{note}; no validation input is trained on"]


def equal_groups(digests: Array, origins: Array | None) -> Array | None:
    """Return for each row the first row of an equal example, or None if all examples differ.

    Rows with equal `origins`, such as the turns of a conversation, are compared as one example.
    """
    count = len(digests)
    if origins is not None:
        example_of_row = np.unique(origins, return_inverse=True)[1].astype(np.uint64)
        examples, distinct_digests = np.unique(np.stack([example_of_row, digests]), axis=1)
        count = int(examples[-1]) + 1
        sums = np.zeros(count, np.uint64)
        np.add.at(sums, examples, distinct_digests)
        digests = sums[example_of_row]
    _, first_rows, positions = np.unique(digests, return_index=True, return_inverse=True)
    return np.asarray(first_rows[positions]) if len(first_rows) < count else None


def digest_of(content: bytes) -> int:
    """Return a hash of 64 bits."""
    return int.from_bytes(blake2b(content, digest_size=8).digest())


def _are_categories(columns: Columns, names: Sequence[str], groups: Array) -> bool:
    """Return whether the inputs are a few recurring categories, and not measurements, images or tokens.

    New data then has the same inputs, so validating on them does not flatter the model.
    """
    rows = np.unique(groups)
    if len(rows) >= DISTINCT_INPUTS_MIN or columns.rows < _REPEATS_MIN * len(rows):
        return False
    for name in names:
        values = as_numeric(columns[name][rows]).astype(np.float64)
        if name == _TOKENS or values.ndim > 2:
            return False
        columns_of_values = values.reshape(len(rows), -1).T
        varied_count = sum(len(np.unique(column)) > max(2, len(rows) // 2) for column in columns_of_values)
        if varied_count > (0 if (np.nan_to_num(values) % 1).any() else _CODE_COLUMNS_MAX):
            return False
    return True


def _leave_out(
    train: Columns, validation: Columns, train_keys: Array, validation_keys: Array, *, of_validation: bool
) -> tuple[Columns, Columns, list[str]]:
    """Remove the examples with shared keys from one set. If it would be empty, both stay as the user gave them."""
    is_trained = np.isin(validation_keys, train_keys)
    is_shared = is_trained if of_validation else np.isin(train_keys, validation_keys)
    if is_shared.all():
        _warn_of_shared("validation", int(is_trained.sum()), validation.rows)
    if is_shared.all() or not is_shared.any():
        return train, validation, []
    name, other_name = ("validation", "training") if of_validation else ("training", "validation")
    notes = [f"{is_shared.sum():,} {name} examples are left out, since the {other_name} set has their inputs"]
    rows = np.flatnonzero(~is_shared)
    return (train, validation.take(rows), notes) if of_validation else (train.take(rows), validation, notes)


def _warn_of_shared(field: str, count: int, rows: int) -> None:
    warn(field, [f"{count:,} of {rows:,} examples have inputs that are also trained on, which flatters the score"])


def _few_inputs_note(count: int) -> str:
    return f"only {count:,} inputs differ, so those of the validation set may also be trained on"


def _row_digests(columns: Columns, names: Sequence[str]) -> Array:
    digests = np.empty(columns.rows, np.uint64)
    for rows in in_pieces(max((columns[name] for name in names), key=lambda array: array.nbytes)):
        parts = (np.ascontiguousarray(columns[name][rows]) for name in names)
        table = np.concatenate([part.reshape(len(part), -1).view(np.uint8) for part in parts], 1)
        digests[rows] = np.fromiter((digest_of(row.tobytes()) for row in table), np.uint64, len(table))
    return digests

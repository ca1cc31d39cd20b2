"""Chooses a table's inputs and target from the cells that the reader has typed, if the user has named none.

The model editor and `auto_preprocess` both choose here, so they give a model the same columns. A name counts only where
the cells fit two roles: distinct whole numbers can be prices or customer numbers, and any column can be the target.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace

import numpy as np

from ...executor.data.columns import Columns
from ...executor.data.tensors import Array, as_numeric
from ...protocol.errors import LocalError
from ..datasets.notes import summarize_names
from ..datasets.preprocessed import holds_dates
from ..datasets.preprocessing import CATEGORIES_MAX, category_counts
from ..datasets.table_columns import is_first_column, number_formats_of
from ..readers.identifiers import are_years, counts_rows, has_id_name

FEW_CLASSES = 10
_UNUSED = "not used"
_CATEGORY_WORDS_MAX = 3  # on average
_NAMES_SHOWN = 30  # for each reason


def whole_numbers(columns: Columns, name: str) -> Array | None:
    """Return a column's values without its gaps, if they are whole numbers without a unit."""
    number_format = number_formats_of(columns).get(name)
    if name in columns.classes or columns[name].ndim > 1 or (number_format and number_format.units):
        return None
    numbers = as_numeric(columns[name])
    numbers = numbers[np.isfinite(numbers)]
    return numbers if len(numbers) and not (numbers % 1).any() else None


def holds_codes(columns: Columns, name: str) -> bool:
    """Return whether whole numbers name things, as those of `VendorID` do. Only the column's name can tell that."""
    numbers = whole_numbers(columns, name) if has_id_name(name) else None
    return numbers is not None and not are_years(numbers)


def unused_reasons(columns: Columns, names: Sequence[str]) -> dict[str, str]:
    """Return those of the named columns from which a model cannot learn, each with the reason.

    A counter stays if no other input would be left, as in a table of only `x` and `y`.
    """
    reasons = {name: reason for name in names if (reason := unused_reason(columns, name))}
    if len(reasons) < len(names):
        return reasons
    return {
        name: reason
        for name, reason in reasons.items()
        if reason != "identifier" or name in columns.classes or has_id_name(name)
    }


def unused_reason(columns: Columns, name: str) -> str:
    """Return why a model cannot learn from a column of single values, or "" if it can."""
    if name in columns.classes:
        return _unused_texts_reason(columns, name)
    numbers = as_numeric(columns[name])
    distinct_count = len(np.unique(numbers[~np.isnan(numbers)]))
    if distinct_count < 2:
        return "constant" if distinct_count else "empty"
    if (whole := whole_numbers(columns, name)) is None:
        return ""
    are_rare_codes = holds_codes(columns, name) and not _recur(distinct_count, len(whole))
    return "identifier" if are_rare_codes or counts_rows(whole, name, is_first_column(columns, name)) else ""


def _unused_texts_reason(columns: Columns, name: str) -> str:
    counts = category_counts(columns, name)
    if len(counts) < 2:
        return "empty" if "" in counts else "constant"
    row_count = columns.rows - counts.pop("", 0)
    if _recur(len(counts), row_count) or holds_dates(columns, name):
        return ""
    if sum(len(text.split()) for text in counts) > _CATEGORY_WORDS_MAX * len(counts):
        return "free text"
    if 2 * row_count < columns.rows:
        return "mostly empty"
    return "identifier" if len(counts) > 0.9 * row_count else "too many categories"


def _recur(distinct_count: int, row_count: int) -> bool:
    """Return whether values recur often enough to be categories, which new rows will have too."""
    if distinct_count > CATEGORIES_MAX:
        return 5 * distinct_count <= row_count
    return distinct_count <= max(2, row_count // 2, min(FEW_CLASSES, row_count - 1))


def unused_notes(reasons: Mapping[str, str]) -> list[str]:
    """Name each unused column once, with the reason."""
    names_by_reason = dict[str, list[str]]()
    for name, reason in reasons.items():
        names_by_reason.setdefault(reason, []).append(repr(name))
    return [
        f"{_UNUSED} ({reason}): {summarize_names(names, _NAMES_SHOWN)}" for reason, names in names_by_reason.items()
    ]


@contextmanager
def naming_unused_columns(notes: Sequence[str]) -> Iterator[None]:
    """Add the notes on unused columns to a model's error, since its first layer may have counted on them."""
    try:
        yield
    except LocalError as error:
        listing = "; ".join(note for note in notes if note.startswith(_UNUSED))
        if error.field != "model" or not listing:
            raise
        fix = f"{error.fix}; or name all its columns in inputs (--inputs), since these are {listing}"
        raise LocalError(error.message, field=error.field, fix=fix) from None


def as_classes(columns: Columns, names: Sequence[str]) -> Columns:
    """Return a table in which these columns of whole numbers hold classes, as with the setting `categorical`."""
    arrays = dict(columns)
    classes = dict(columns.classes)
    for name in names:
        numbers, arrays[name] = np.unique(as_numeric(columns[name]), return_inverse=True)
        classes[name] = tuple(str(int(number)) if np.isfinite(number) else "" for number in numbers.tolist())
    return replace(columns, arrays=arrays, classes=classes)


def code_names(columns: Columns, names: Sequence[str]) -> list[str]:
    """Return those of the inputs whose numbers are categories. Large codes beside gaps have lost digits as floats."""
    return [
        name
        for name in names
        if holds_codes(columns, name)
        and name not in number_formats_of(columns)  # A later file's 1,200 would not be found among 950 and 1200.
        and (columns[name].dtype.kind != "f" or np.spacing(np.nanmax(abs(columns[name]))) <= 1)
    ]


def with_default_inputs(columns: Columns, target: str, categorical: Collection[str]) -> tuple[Columns, list[str]]:
    """Return a table without the columns from which a model cannot learn, and notes that name those."""
    names = [name for name in columns if name != target]
    reasons = {name: reason for name, reason in unused_reasons(columns, names).items() if name not in categorical}
    notes = unused_notes(reasons)
    if names and len(reasons) == len(names):
        raise columns.refusal(f"has no column to learn from: {'; '.join(notes)}", "name the inputs (--inputs)")
    columns = as_classes(columns, code_names(columns, [name for name in names if name not in reasons]))
    return only_columns(columns, [name for name in columns if name not in reasons]), notes


def only_columns(columns: Columns, names: Sequence[str]) -> Columns:
    """Return the named columns, without the reader's notes on the others."""
    other_notes = tuple(f"column {name!r} " for name in columns.keys() - names)
    return replace(
        columns,
        arrays={name: columns[name] for name in names},
        classes={name: columns.classes[name] for name in names if name in columns.classes},
        notes=tuple(note for note in columns.notes if not note.startswith(other_notes)),
    )

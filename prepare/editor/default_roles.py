"""Proposes the roles of a table's columns. The inputs are those that `auto_preprocess` takes for the same target."""

from __future__ import annotations

from collections.abc import Collection

import numpy as np

from ...executor.data.columns import Columns
from ..datasets.preprocessed import holds_dates
from ..jobs.table_roles import FEW_CLASSES, code_names, holds_codes, unused_reason, unused_reasons, whole_numbers

_CLASS_NAMES = ("label", "labels", "class", "survived", "churn", "diagnosis", "species")
_TARGET_NAMES = ("target", *_CLASS_NAMES, "outcome", "price", "y")


def default_target(columns: Columns, names: list[str]) -> str | None:
    """Return the last column that could be predicted, unless another such column has a name like `target`.

    `names` also lists the columns that could not be read. They count, so that their error is not overlooked.
    """
    arrays = [name for name in columns if columns[name].ndim > 1]
    names = [name for name in names if name not in arrays[:1] and not holds_dates(columns, name)]
    reasons = {name: unused_reason(columns, name) for name in names if name in columns and name not in arrays}
    usable_names = [name for name in names if not reasons.get(name)]
    counters = [name for name in names if reasons.get(name) == "identifier" and name not in columns.classes]
    usual_names = [name for word in _TARGET_NAMES for name in usable_names + counters if name.strip().lower() == word]
    last_names = usable_names if len(usable_names) > 1 else [name for name in names if name in usable_names + counters]
    return next(
        iter(
            usual_names
            + [name for name in reversed(last_names) if name not in columns or not holds_codes(columns, name)]
        ),
        None,
    )


def default_inputs(
    columns: Columns, target: str, unreadable_names: Collection[str], categorical: Collection[str]
) -> tuple[list[str], list[str]]:
    """Return the settings `inputs` and `categorical` for predicting a column. `categorical` is the given one."""
    names = [name for name in columns if name != target and name not in unreadable_names]
    if arrays := [name for name in names if columns[name].ndim > 1]:
        inputs = arrays[:1]
    else:
        reasons = unused_reasons(columns, names)
        inputs = [name for name in names if name not in reasons or name in categorical]
    texts = [name for name in (*inputs, target) if name in columns.classes and not holds_dates(columns, name)]
    class_names = {*categorical, *texts, *code_names(columns, inputs)}
    if target in columns and _are_numbered_classes(columns, target):
        class_names.add(target)
    return inputs, [name for name in columns if name in class_names]


def _are_numbered_classes(columns: Columns, name: str) -> bool:
    if (numbers := whole_numbers(columns, name)) is None:
        return False
    return name.lower() in _CLASS_NAMES or len(np.unique(numbers)) <= min(FEW_CLASSES, max(2, len(numbers) // 2))

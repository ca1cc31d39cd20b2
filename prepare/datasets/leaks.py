"""Finds target leakage: inputs from which the target follows by a rule, so that a good score proves nothing.

A strong predictor is no leak. The rules must therefore hold almost exactly, and on enough rows to exclude chance.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

import numpy as np

from ...executor.data.tensors import Array
from .notes import summarize_names

SAMPLED_ROWS = 2_000
_NAMES_SHOWN = 8
_ROWS_MIN = 20
_ROWS_PER_VALUE_MIN = 5  # A column whose values are nearly all distinct maps to any target.
_EXCEPTIONS_MAX = 0.02  # the share of rows that may break a rule, as typing errors do
_RANK_CORRELATION_MIN = 0.9995
_RESIDUAL_MAX = 0.01  # of the target's standard deviation, which allows for rounding
_THRESHOLD_GAP_MAX = 0.03  # of a column's range. A wider gap separates natural clusters.
_COMBINED_COLUMNS_MAX = 100
_NUMBERED_CLASSES_MAX = 10  # An input that tells one of a few classes from the others is an honest one.


def find_leaks(columns: Mapping[str, Array], target_name: str, unordered: Collection[str]) -> list[list[str]]:
    """Return each input that gives the target away alone, and a group of inputs that does so together.

    Gaps are NaN. `unordered` names the columns whose numbers are only codes.
    """
    inputs = dict(columns)
    target = inputs.pop(target_name)
    if len(target) < _ROWS_MIN or not np.ptp(target):
        return []
    is_ordered = target_name not in unordered
    names = [name for name in inputs if _gives_away(inputs[name], name not in unordered, target, is_ordered)]
    numbers = {name: values for name, values in inputs.items() if name not in unordered and name not in names}
    group = []
    if is_ordered and len(numbers) <= _COMBINED_COLUMNS_MAX:
        logarithms = {name: _logarithm(values) for name, values in numbers.items()}
        group = _linear_terms(numbers, target) or _linear_terms(logarithms, _logarithm(target))
    return [[name] for name in names] + ([group] if group else [])


def leak_notes(leaks: list[list[str]], target: str) -> list[str]:
    """Describe the result of `find_leaks`, with one note for all inputs that give the target away alone."""
    single_names = [group[0] for group in leaks if len(group) == 1]
    subjects = [(single_names, "each give" if len(single_names) > 1 else "gives")] if single_names else []
    subjects += [(group, "together give") for group in leaks if len(group) > 1]
    advice = "so a good score will mean little; leave out what is not known at the time of a prediction"
    return [
        f"{summarize_names(list(map(repr, names)), _NAMES_SHOWN)} {verb} the target {target!r} away, {advice}"
        for names, verb in subjects
    ]


def _gives_away(values: Array, is_ordered: bool, target: Array, is_target_ordered: bool) -> bool:
    codes = _codes(values)
    classes = _codes(target)
    # Numbers with more values than the target are measurements, which may well separate its classes.
    is_code = not is_ordered or codes.max() <= classes.max() + 1
    if _maps_to(codes if is_code else codes == np.bincount(codes).argmax(), classes):
        return True
    is_known = ~np.isnan(values)
    values = values[is_known]
    target = target[is_known]
    if len(values) < _ROWS_MIN or not np.ptp(values) or not np.ptp(target):
        return False
    if is_ordered and is_target_ordered and _is_monotone(values, target):
        return True
    is_quantity = is_target_ordered and classes.max() >= _NUMBERED_CLASSES_MAX
    return (is_ordered and _is_binned(values, target)) or (is_quantity and _is_binned(target, values))


def _codes(values: Array) -> Array:
    return np.asarray(np.unique(values, return_inverse=True)[1])


def _maps_to(codes: Array, classes: Array) -> bool:
    """Return whether the other rows with the same code tell a row's class, where guessing would not."""
    class_counts = np.bincount(classes)
    guessing_errors = len(classes) - class_counts.max()
    if guessing_errors < _ROWS_PER_VALUE_MIN or (codes.max() + 1) * _ROWS_PER_VALUE_MIN > len(codes):
        return False
    counts = np.zeros((codes.max() + 1, len(class_counts)), np.int64)
    np.add.at(counts, (codes.astype(np.int64), classes), 1)
    correct_counts = np.where(counts.sum(1) > 1, counts.max(1), counts[:, class_counts.argmax()])
    return bool(len(classes) - correct_counts.sum() <= _EXCEPTIONS_MAX * guessing_errors)


def _is_monotone(values: Array, target: Array) -> bool:
    return _is_varied(target) and bool(abs(np.corrcoef(_ranks(values), _ranks(target))[0, 1]) >= _RANK_CORRELATION_MIN)


def _ranks(values: Array) -> Array:
    sorted_values = np.sort(values)
    return (np.searchsorted(sorted_values, values) + np.searchsorted(sorted_values, values, "right")) / 2


def _is_varied(values: Array) -> bool:
    return bool(len(values) - np.bincount(_codes(values)).max() >= _ROWS_PER_VALUE_MIN)


def _is_binned(numbers: Array, bins: Array) -> bool:
    """Return whether thresholds on the numbers give the bins, as marks give grades."""
    order = np.argsort(numbers)
    steps = np.diff(numbers[order])
    gaps = steps[np.diff(bins[order]) != 0]
    bin_count = len(np.unique(bins))
    if len(gaps) >= bin_count or bin_count * _ROWS_PER_VALUE_MIN > len(bins) or not _is_varied(bins):
        return False
    return bool(gaps.min() > 0 and gaps.max() <= max(1.5 * steps[steps > 0].min(), _THRESHOLD_GAP_MAX * steps.sum()))


def _logarithm(values: Array) -> Array:
    return np.asarray(np.log(np.where(values > 0, values, np.nan)))


def _linear_terms(inputs: Mapping[str, Array], target: Array) -> list[str]:
    """Return inputs of which the target is a weighted sum, without any that the sum does not need."""
    names = [name for name in inputs if 2 * np.isnan(inputs[name]).sum() < len(target)]
    table = np.column_stack([*(inputs[name] for name in names), target])
    rows_min = max(_ROWS_MIN, 3 * len(names))
    rows = table[~np.isnan(table).any(1)]
    if len(rows) < rows_min:  # The gaps may lie in columns that are not part of the sum.
        table[:, :-1] = np.where(np.isnan(table[:, :-1]), np.nanmean(table[:, :-1], 0), table[:, :-1])
        rows = table[~np.isnan(target)]
    if not names or len(rows) < rows_min or len(np.unique(rows, axis=0)) < len(names) + _ROWS_PER_VALUE_MIN:
        return []
    places = list(range(len(names)))
    rows = rows[np.argsort(np.abs(_residuals(rows, places)))[: round((1 - _EXCEPTIONS_MAX) * len(rows))]]
    if not _is_varied(rows[:, -1]) or _residuals(rows, places).std() > _RESIDUAL_MAX:
        return []
    for place in reversed(range(len(names))):
        other_places = [other for other in places if other != place]
        if other_places and _residuals(rows, other_places).std() <= _RESIDUAL_MAX:
            places = other_places
    return [names[place] for place in places]


def _residuals(rows: Array, places: list[int]) -> Array:
    """Fit the last column to those at `places`, and return the errors in its standard deviations."""
    scaled = (rows - rows.mean(0)) / np.where(np.ptp(rows, axis=0) > 0, rows.std(0), 1)
    terms = scaled[:, places]
    weights = np.linalg.lstsq(terms.T @ terms, terms.T @ scaled[:, -1], rcond=1e-10)[0]
    return np.asarray(scaled[:, -1] - terms @ weights)

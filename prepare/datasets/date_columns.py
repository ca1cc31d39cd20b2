"""Decides how a column of dates or times is read, and which cycles of the calendar a model gets from it."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress

import msgspec
import numpy as np

from ...executor.data.columns import Columns
from ...executor.data.tensors import Array
from .cell_values import category_of
from .date_values import days_of

_CYCLES = {1.0: "time of day", 7.0: "weekday", 365.2425: "time of year"}  # by their period in days
_COVERED_SHARE = 0.9  # A model cannot learn a cycle of which it has seen only a part.


class DateEncoding(msgspec.Struct, frozen=True):
    """The `order` in which `days_of` reads a column, and the periods for `date_features`."""

    order: str
    periods: tuple[float, ...]

    def summary(self) -> str:
        """Name the features, and the order if it had to be inferred."""
        features = ", ".join(["trend", *(_CYCLES[period] for period in self.periods)])
        return features + {"dmy": " (read with the day first)", "mdy": " (read with the month first)"}.get(
            self.order, ""
        )


def date_order(columns: Columns, name: str) -> str:
    """Return the only order in which all dates of a column can be read. Raises LocalError."""
    cells = columns.classes[name]
    readings = {}
    for order in ("time", "ymd", "dmy", "mdy"):
        with suppress(ValueError):
            readings[order] = np.array([days_of(cell, order) for cell in cells])
            if order in ("time", "ymd"):
                return order
    if not readings:
        order = min(("dmy", "mdy", "time"), key=lambda order: len(_unreadable(cells, order)))
        days_in(columns, name, order)  # This names the first cell that is unlike the others.
    if len(readings) == 2:
        differs = np.abs(readings["dmy"] - readings["mdy"]) > 0
        cell = cells[int(differs.argmax())] if differs.any() else next(filter(category_of, cells))
        if cell.count(".") < 2:  # Dates with points, like 01.02.2024, begin with the day.
            message = f"column {name!r} is ambiguous, since {cell!r} may have the day or the month first"
            raise columns.refusal(message, "write its dates like 2024-01-31")
    return next(iter(readings), "ymd")


def fit_periods(days: Array) -> tuple[float, ...]:
    """Return the periods of the cycles that the given days cover, and in which they differ."""
    covered_periods = [period for period in _CYCLES if period == 1 or np.ptp(days) >= _COVERED_SHARE * period]
    return tuple(period for period in covered_periods if np.ptp(days % period) > 1e-6)


def days_in(columns: Columns, name: str, order: str) -> Array:
    """Return `days_of` each row. Raises LocalError."""
    values, first_rows, positions = np.unique(columns[name], return_index=True, return_inverse=True)
    labels = columns.classes.get(name)
    days = []
    for value, row in zip(values.tolist(), first_rows.tolist(), strict=True):
        cell = labels[value] if labels else str(value)
        try:
            days.append(days_of(cell, order))
        except ValueError:
            message = f"column {name!r} has {cell[:40]!r} in {columns.place(row)}, which is no clear date or time"
            raise columns.refusal(message, f"write it like {'' if order == 'time' else '2024-01-31 '}14:30") from None
    return np.asarray(np.array(days)[positions])


def _unreadable(cells: Collection[str], order: str) -> set[str]:
    unreadable_cells = set(cells)
    for cell in cells:
        with suppress(ValueError):
            days_of(cell, order)
            unreadable_cells.discard(cell)
    return unreadable_cells

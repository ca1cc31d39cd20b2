"""Decides how a column of dates or times is read, and which cycles of the calendar a model gets from it."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from datetime import date, timedelta

import msgspec
import numpy as np
from msgspec import UNSET, UnsetType

from ...executor.data.columns import Columns
from ...executor.data.tensors import Array
from .cell_values import is_gap_marker
from .class_checks import first_date
from .date_values import days_of, english_date
from .locales import date_words
from .table_columns import TableColumns, date_order_of

_CYCLES = {1.0: "time of day", 7.0: "weekday", 365.2425: "time of year"}  # by their period in days
_COVERED_SHARE = 0.9  # A model cannot learn a cycle of which it has seen only a part.
_ORDER_NAMES = {"dmy": "day", "mdy": "month", "yymd": "year"}
_LAST_YEAR = 2068  # for years of two digits, as in POSIX
_PLANNED_YEARS = 10  # A column whose dates all lie further ahead is from the last century.
_SAMPLED_CELLS = 200
_NUMERIC_DATE = re.compile(r"(\d\d?)([-/.]) ?(\d\d?)\2 ?(\d\d(?:\d\d)?)\b")
_MAY_BEGIN_WITH_YEAR = re.compile(r"\s*\d\d?(-\d\d?-\d\d\b|\. \d\d?\. \d\d?\.)")  # as 24-01-15 and 24. 1. 15. do
_DOTTED_TIME = re.compile(r"([01]?\d|2[0-3])\.[0-5]\d\.[0-5]\d")
_PERIOD = re.compile(r"(19|20)\d\d[- ]?([qt][1-4]|m(0?[1-9]|1[0-2]))|[qt][1-4][-/ ](19|20)\d\d", re.IGNORECASE)
_MAY_BE_DATE = re.compile(r"\d\D+\d\d|\d\d\D+\d|\b(19|20)\d\d\b|\d ?[ap]\.?m\b", re.IGNORECASE)
_BIRTH_NAME = re.compile(r"birth|born|\bdob\b|geb(urt|oren|oorte)|naissance|nacimiento|nasci", re.IGNORECASE)


class DateEncoding(msgspec.Struct, frozen=True):
    """The arguments with which `days_of` reads a column, and the periods for `date_features`."""

    order: str
    periods: tuple[float, ...] = ()
    words: dict[str, str] | UnsetType = UNSET
    last_year: int | UnsetType = UNSET

    def days(self, cell: str) -> float:
        """Return a cell's days since 1970, or NaN for a gap. Raises ValueError."""
        return days_of(cell, self.order, None if self.words is UNSET else self.words, self.last_year or _LAST_YEAR)

    def summary(self) -> str:
        """Name the features, and what had to be inferred."""
        features = ", ".join(["trend", *(_CYCLES[period] for period in self.periods)])
        guesses = [f"the {_ORDER_NAMES[self.order]} first"] if self.order in _ORDER_NAMES else []
        guesses += [f"years from {self.last_year - 99} to {self.last_year}"] if self.last_year else []
        return f"{features} (read with {', and '.join(guesses)})" if guesses else features


def are_dates(cells: Collection[str]) -> bool:
    """Return whether a column has dates or times. In a form that `first_date` does not know, all must be readable."""
    if first_date(cells):
        return True
    texts = list(cells)
    sample = [text for text in texts[:: len(texts) // _SAMPLED_CELLS + 1] if not is_gap_marker(text)]
    if sample and all(_PERIOD.fullmatch(text.strip()) or is_gap_marker(text) for text in texts):
        return True
    if not sample or not all(len(text) < 80 and _MAY_BE_DATE.search(text) for text in sample):
        return False
    if all(map(_DOTTED_TIME.fullmatch, sample)):
        return True
    if len({re.sub(r"\d{4}", "", text) for text in sample}) == 1:  # "Set 2019" and "Set 2020" need not be Septembers.
        return False
    words = date_words(sample)
    if not first_date(english_date(text, words).replace(". ", "/") for text in sample):
        return False
    return any(_days(sample, DateEncoding(order, words=words)) is not None for order in ("time", *_ORDER_NAMES))


def date_format(columns: Columns, name: str, this_year: int | None = None) -> DateEncoding:
    """Return how a column's dates are read, still without periods. Raises LocalError if that is not clear."""
    cells = columns.classes[name]
    has_foreign_letters = re.search(r"[^\W\x00-\x7f]", "".join(cells))
    encodings = {} if has_foreign_letters else _readable_encodings(cells, UNSET)
    if not encodings:
        words = date_words(cells)
        encodings = _readable_encodings(cells, words)
        if not encodings:
            candidates = [DateEncoding(order, words=words) for order in ("dmy", "mdy", "time")]
            encoding = min(candidates, key=lambda encoding: sum(_days([cell], encoding) is None for cell in cells))
            days_in(columns, name, encoding)  # This names the first cell that is unlike the others.
            return encoding
    encoding = encodings[_chosen_order(columns, name, encodings)]
    if encoding.order == "ymd" and isinstance(columns, TableColumns):  # A prediction may use the order that is shown.
        encoding = msgspec.structs.replace(encoding, order=columns.shown_date_orders.get(name, "ymd"))
    return _with_century(encoding, name, cells, this_year or date.today().year)


def _readable_encodings(cells: Collection[str], words: dict[str, str] | UnsetType) -> dict[str, DateEncoding]:
    """Return the encodings that read all cells, by their order. There are several only if the order matters."""
    has_year_last = any(re.match(r"\D*\d\d?[-/.] ?\d\d?[-/.] ?\d{4}", cell) for cell in cells)
    for orders in (() if has_year_last else ("ymd",), tuple(_ORDER_NAMES), ("time",)):
        encodings = [DateEncoding(order, words=words) for order in orders]
        if readable := {encoding.order: encoding for encoding in encodings if _days(cells, encoding) is not None}:
            return readable
    return {}


def _days(cells: Iterable[str], encoding: DateEncoding) -> Array | None:
    with suppress(ValueError):
        return np.array([encoding.days(cell) for cell in cells])
    return None


def _chosen_order(columns: Columns, name: str, encodings: Mapping[str, DateEncoding]) -> str:
    """Choose among the orders that read all cells. Raises LocalError if nothing tells them apart."""
    orders = list(encodings)
    cells = columns.classes[name]
    matches = [match for cell in cells if (match := _NUMERIC_DATE.search(cell))]
    file_order = date_order_of(columns)
    if len(orders) == 1 or not matches:
        return orders[0]
    if file_order in orders:
        return file_order
    first, second, third = ({int(match[field]) for match in matches} for field in (1, 3, 4))
    days_come_first = len(first) > 12 > len(third) and 1 < max(third) < 28  # Days vary more than years.
    if "yymd" in orders and (days_come_first or file_order or not _MAY_BEGIN_WITH_YEAR.match(matches[0].string)):
        orders.remove("yymd")
    if orders == ["dmy", "mdy"] and matches[0][2] == ".":  # Dates with points, like 01.02.2024, begin with the day.
        return "dmy"
    if orders == ["dmy", "mdy"] and len(third) > 1 and {len(first), len(second)} == {1, 12}:  # one date in each month
        return "dmy" if len(first) == 1 else "mdy"
    if len(orders) == 1:
        return orders[0]
    cell = next((match.string for match in matches if int(match[1]) != int(match[3])), matches[0].string)
    rows = np.flatnonzero(columns[name] == cells.index(cell))
    place = f" ({columns.place(int(rows[0]))})" if len(rows) else ""
    choices = " or ".join(f"the {_ORDER_NAMES[order]}" for order in orders)
    dates = " or ".join(str(date(1970, 1, 1) + timedelta(encodings[order].days(cell))) for order in orders)
    message = f"column {name!r} is ambiguous, since {cell!r} may have {choices} first{place}: {dates}"
    takes_options = isinstance(columns, TableColumns) and columns.takes_options
    choice = "; or add ?locale=en_GB (day first) or ?locale=en_US to the file's name" if takes_options else ""
    raise columns.refusal(message, f"write its dates like 2024-01-31{choice}")


def _with_century(encoding: DateEncoding, name: str, cells: Collection[str], this_year: int) -> DateEncoding:
    """Place years of two digits so that they lie close together, and for births in the past."""
    short_cells = [cell for cell in cells if not re.search(r"\d{4}", cell) and not is_gap_marker(cell)]
    if encoding.order == "time" or not short_cells:
        return encoding
    years = {(date(1970, 1, 1) + timedelta(encoding.days(cell))).year for cell in short_cells}

    def span(last_year: int) -> int:
        return int(np.ptp([year - 100 * (year > last_year) for year in years]))

    if _BIRTH_NAME.search(name.replace("_", " ")) or min(years) > this_year + _PLANNED_YEARS:
        last_year = this_year
    else:
        last_year = min([_LAST_YEAR, *range(this_year, _LAST_YEAR)], key=span)
    return encoding if max(years) <= last_year else msgspec.structs.replace(encoding, last_year=last_year)


def fit_periods(days: Array) -> tuple[float, ...]:
    """Return the periods of the cycles that the given days cover, and in which they differ."""
    covered_periods = [period for period in _CYCLES if period == 1 or np.ptp(days) >= _COVERED_SHARE * period]
    return tuple(period for period in covered_periods if np.ptp(days % period) > 1e-6)


def days_in(columns: Columns, name: str, encoding: DateEncoding) -> Array:
    """Return `days_of` each row. Raises LocalError."""
    values, first_rows, positions = np.unique(columns[name], return_index=True, return_inverse=True)
    labels = columns.classes.get(name)
    days = []
    for value, row in zip(values.tolist(), first_rows.tolist(), strict=True):
        cell = labels[value] if labels else str(value)
        try:
            days.append(encoding.days(cell))
        except ValueError:
            message = f"column {name!r} has {cell[:40]!r} in {columns.place(row)}, which is no clear date or time"
            raise columns.refusal(
                message, f"write it like {'' if encoding.order == 'time' else '2024-01-31 '}14:30"
            ) from None
    return np.asarray(np.array(days)[positions])

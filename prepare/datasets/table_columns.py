"""Carries the formats of a table's cells from its reader to a run, and to the readers of later files."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from ...executor.data.columns import Columns
from .number_formats import NumberFormat, TrainedFormats


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class TableColumns(Columns):
    """Columns that were read from cells of text, with the way in which those were written."""

    number_formats: Mapping[str, NumberFormat] = field(default_factory=dict)  # Plain numbers need none.
    date_order: str = ""  # The order of day, month and year for dates that do not show theirs, by the locale.
    shown_date_orders: Mapping[str, str] = field(default_factory=dict)  # How a workbook displays its columns of dates.
    takes_options: bool = False  # Whether the user can give a locale after the source's name.
    first_name: str | None = None  # The source's first column, or "" if that is not among these.


def is_first_column(columns: Columns, name: str) -> bool:
    """Return whether a column stands first in its source, counting those that were not read."""
    first_name = columns.first_name if isinstance(columns, TableColumns) else None
    return name == (next(iter(columns)) if first_name is None else first_name)


def number_formats_of(columns: Columns) -> Mapping[str, NumberFormat]:
    """Return the formats of the columns that do not have plain numbers."""
    return columns.number_formats if isinstance(columns, TableColumns) else {}


def merged_formats(formats: Mapping[str, NumberFormat], first: Columns, piece: Columns) -> dict[str, NumberFormat]:
    """Return the formats that read both the earlier pieces of a dataset and another one."""
    merged = dict(formats)
    for name, later in number_formats_of(piece).items():
        has_fractions = piece is not first and name in first and first[name].dtype.kind == "f"
        is_unlike = has_fractions and later.decimal_mark == ","  # It would turn the first piece's 1.125 into 1125.
        addition = NumberFormat("", later.units, later.is_abbreviated) if is_unlike else later
        merged[name] = merged.get(name, addition).merged(addition)
    return merged


def formats_for_later_files(train: Columns, names: Iterable[str]) -> TrainedFormats:
    """Return the formats with which other files are read, given the names of the columns that hold numbers."""
    return {name: number_formats_of(train).get(name) for name in names}


def date_order_of(columns: Columns) -> str:
    """Return the order of day, month and year of a table's locale, or ""."""
    return columns.date_order if isinstance(columns, TableColumns) else ""


def check_same_units(first: Columns, other: Columns) -> None:
    """Raise LocalError if two files of one dataset give a column different units."""
    for name, number_format in number_formats_of(other).items():
        units = number_formats_of(first).get(name, number_format).unit, number_format.unit
        if all(units) and units[0] != units[1]:
            message = f"column {name!r} has numbers with {units[1]!r}, and in {first.source} with {units[0]!r}"
            raise other.refusal(message, "convert them to one unit")

"""Defines a record, which is one conversation, text or preference pair, made of the values that JSON has."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Literal

from ...protocol.errors import LocalError

OnBadLine = Callable[[LocalError], None]
"""Gets the error of a line that cannot be parsed. If it returns, the reader continues with the next line."""
Storage = Literal["objects", "arrow", "csv"]
"""How a source stores values: as Python or JSON objects, in typed Arrow columns, or as cells of text."""


@dataclass(frozen=True, slots=True)
class ChatRecord:
    """One record as its source stores it."""

    value: Any
    number: int  # counted from 1
    in_lines: bool = False  # whether `number` is a line of a text file, not a row
    validation: bool = False  # Whether the record is in the source's own validation split.
    storage: Storage = "objects"
    notes: tuple[str, ...] = ()  # What the reader had to drop or guess in this record.
    source_notes: tuple[str, ...] = ()  # What the reader left out of the whole source.
    file: str = ""  # The record's file, if the source is a folder.

    @property
    def place(self) -> str:
        """The record's location for messages, such as "line 7"."""
        place = f"{'line' if self.in_lines else 'row'} {self.number}"
        return f"{place} of {self.file}" if self.file else f"{'validation ' if self.validation else ''}{place}"


class Struct(dict[str, Any]):
    """An object that Arrow has stored, and therefore has given the keys of all other objects in its column."""


def refuse_line(error: LocalError) -> None:
    """Stop reading at the first bad line. This is the default `OnBadLine`."""
    raise error from None


def numbered(values: Iterable[Any], storage: Storage = "objects") -> Iterator[ChatRecord]:
    """Yield values as records that are located by their row."""
    return (ChatRecord(value, number, storage=storage) for number, value in enumerate(values, 1))


def is_blank(cell: Any) -> bool:
    """Return whether a cell is missing, empty, or only spaces."""
    if isinstance(cell, str):
        return not cell.strip()
    return not cell if isinstance(cell, list | Mapping) else plain_value(cell) in (None, [])


def plain_value(value: Any, *, from_arrow: bool = False) -> Any:
    """Copy a value, turning arrays and tuples into lists, and NumPy's and pandas' missing values into None."""
    if value is None or type(value) in (str, int, bool):
        return value
    if isinstance(value, Mapping):
        items = {key: plain_value(item, from_arrow=from_arrow) for key, item in value.items()}
        return Struct(items) if from_arrow or isinstance(value, Struct) else items
    if isinstance(value, list | tuple):
        return [plain_value(item, from_arrow=from_arrow) for item in value]
    if hasattr(value, "tolist"):
        # An array of objects is what pandas makes of an Arrow list.
        return plain_value(value.tolist(), from_arrow=True)
    is_missing = (isinstance(value, float) and value != value) or type(value).__name__ in ("NAType", "NaTType")
    return None if is_missing else value

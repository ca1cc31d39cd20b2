"""Columns of Arrow: numbers, texts, pictures, or lists of numbers that are equally long in each row.

Texts become classes, and pictures are brought into one form; both need a reading of their own beforehand.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

from ...executor.data.columns import Columns
from ...executor.data.tensors import Array
from ...executor.limits import CLASS_NAME_MAX_CHARS, CLASSES_MAX, COLUMNS_MAX, TABLE_CLASSES_MAX
from ...protocol.causes import shortened
from ...protocol.errors import LocalError
from ..datasets.class_checks import HEADER_FIX, date_note
from .labels import MISSING, PLAIN_NUMBER, are_quantities, not_a_number, spelling_note
from .pictures import ImageReader
from .reading import Reading
from .values import LEAVE_OUT, Classes, class_names, numbers

Read = Callable[[Sequence[str]], Iterator[Any]]
"""Gives record batches or tables that have these columns; it may be called several times."""


def chosen_columns(schema: Any, keep: Sequence[str] | None, source: str) -> list[str]:
    """The names of the columns to read. Raises LocalError for what their names and types already show."""
    if double := next((name for name, count in Counter(schema.names).items() if count > 1), None):
        raise LocalError(f"has two columns named {double!r}", field=source, fix="rename one of them")
    if missing := [name for name in keep or () if name not in schema.names]:
        raise LocalError(
            f"has no column {missing[0]!r}", field=source, fix=shortened(f"it has {', '.join(schema.names)}", 200)
        )
    # pandas stores the index of a filtered or shuffled frame as a column, and does not read it back as one
    names = [name for name in schema.names if (name in keep if keep is not None else not name.startswith("__index_l"))]
    if len(names) > COLUMNS_MAX:
        raise LocalError(f"has {len(names)} columns", field=source, fix=f"at most {COLUMNS_MAX}; store arrays as lists")
    for name in names:
        kind = schema.field(name).type
        if not (is_text(kind) or is_image(kind) or _is_numeric(kind)):
            message = shortened(f"column {name!r} holds {kind}", 200)
            raise LocalError(message, field=source, fix=f"convert it to numbers or text, or {LEAVE_OUT}")
    return names


@dataclass(frozen=True, slots=True)
class ArrowSource:
    """Something that gives its rows as Arrow, as often as it is asked."""

    source: str
    schema: Any
    read: Read
    labels: Mapping[str, Classes] = field(default_factory=dict)  # names of classes of columns that hold their numbers
    paths: bool = False
    """Whether a picture may be the path of a file. Who has written a table that others use must not choose which of
    their files go into it."""

    def pieces(self, reading: Reading) -> Iterator[Columns]:
        """The chosen columns of each batch."""
        names = chosen_columns(self.schema, reading.keep, self.source)
        kinds = {name: self.schema.field(name).type for name in names}
        classes = {name: self.labels[name] for name in names if name in self.labels}
        values = dict[str, dict[str, float]]()
        notes = list[str]()
        asked = {name for name in reading.categorical if name in kinds and not kinds[name].num_fields} - {*classes}
        texts = [name for name in names if is_text(kinds[name]) or name in asked]
        all_found = self._texts(texts)
        if len(names) > 1 and all(name in all_found.get(name, ()) for name in names):
            places = {self._row_of(name, name) for name in names}
            if len(places) == 1:
                raise LocalError(f"{places.pop()} repeats the header", field=self.source, fix=HEADER_FIX)
        for name, found in all_found.items():
            where = partial(self._row_of, name)
            if getattr(kinds[name], "ordered", False):
                classes[name] = tuple(found)
            elif name in reading.categorical or not self._are_numbers(name, found, reading.learnt):
                classes[name] = class_names(set(found), name, self.source)
                notes += spelling_note(name, found, where)
                notes += [] if name in reading.categorical else date_note(name, found)
            else:
                values[name] = {text: math.nan if _is_missing(text) else _number(text) for text in found}
                notes.append(f"column {name!r} holds numbers as text, and is read as numbers")
            values.setdefault(name, {label: number for number, label in enumerate(classes.get(name, ()))})
        readers = {name: self._image_reader(name, reading) for name in names if is_image(kinds[name])}
        size = next((reader.resized for reader in readers.values()), None)
        row = 0
        for batch in filter(len, self.read(names)):
            rows = min([len(batch), *(reader.rows_per_piece for reader in readers.values())])
            for part in (batch.slice(first, rows) for first in range(0, len(batch), rows)):
                arrays = {
                    name: _looked_up(part.column(name), values[name]) if name in values
                    else readers[name].read(self._files(part.column(name))) if name in readers
                    else self._numbers(part.column(name), name, row)
                    for name in names
                }  # fmt: skip
                told = (*notes, *(note for reader in readers.values() for note in reader.notes))
                yield Columns(arrays, self.source, classes, notes=told, size=size)
                row += len(part)

    def _texts(self, names: list[str]) -> dict[str, dict[str, None]]:
        """All different texts of some columns, as they first appear; of an ordered categorical, in its order."""
        found: dict[str, dict[str, None]] = {name: {} for name in names}
        for batch in self.read(names) if names else ():
            for name in names:
                column = batch.column(name)
                texts, codes = _encoded(column)
                used = range(len(texts) - 1) if getattr(self.schema.field(name).type, "ordered", False) else ()
                found[name] |= dict.fromkeys(texts[code] for code in [*used, *np.unique(codes).tolist()])
                if len(found[name]) > CLASSES_MAX or any(len(text) > CLASS_NAME_MAX_CHARS for text in texts):
                    class_names(set(found[name]), name, self.source)
            if sum(map(len, found.values())) > TABLE_CLASSES_MAX:
                message = f"has more than {TABLE_CLASSES_MAX} distinct text values"
                raise LocalError(message, field=self.source, fix="choose columns with inputs=[…] (--columns)")
        return found

    def _are_numbers(self, name: str, texts: Mapping[str, None], target: str | None) -> bool:
        """Whether texts are plain numbers. Raises LocalError if they are nearly so."""
        if not are_quantities(texts):
            return False
        odd = [text for text in texts if not _is_missing(text) and not PLAIN_NUMBER.fullmatch(text.strip())]
        if odd:
            raise not_a_number(self.source, name, odd[0], self._row_of(name, odd[0]))
        return name != target or not all(map(str.isdecimal, texts))  # a target of "1", "2", "3" names classes

    def _row_of(self, name: str, text: str) -> str:
        row = 1
        for batch in self.read([name]):
            texts, codes = _encoded(batch.column(name))
            found = np.flatnonzero(np.array([one == text for one in texts])[codes])
            row += int(found[0]) if len(found) else len(codes)
            if len(found):
                break
        return f"row {row}"

    def _image_reader(self, name: str, reading: Reading) -> ImageReader:
        files = (file for batch in self.read([name]) for file in self._files(batch.column(name)))
        return ImageReader(files, self.source, reading.size)

    def _files(self, column: Any) -> Iterator[Path | bytes]:
        """What `is_image` describes, one at a time."""
        for scalar in column:
            picture = scalar.as_py() or {}
            data = picture.get("bytes")
            path = picture.get("path")
            if not isinstance(data, bytes) and not (self.paths and isinstance(path, str)):
                fix = "store the bytes of each image, as push_to_hub of Hugging Face does"
                raise LocalError("has a row without the bytes of its image", field=self.source, fix=fix)
            yield data if isinstance(data, bytes) else Path(str(path))

    def _numbers(self, column: Any, name: str, row: int) -> Array:
        from pyarrow import compute, types

        rows = len(column)
        sides = list[int]()
        if hasattr(column.type, "storage_type"):
            column = column.cast(column.type.storage_type)
        while _is_list(column.type):
            lengths = compute.list_value_length(column).fill_null(0).to_numpy(zero_copy_only=False)
            odd = np.flatnonzero(lengths != lengths[:1])
            if len(odd):
                at = row + int(odd[0]) // int(np.prod(sides, dtype=int)) + 1
                message = f"column {name!r} has {lengths[odd[0]]} numbers in row {at}, and {lengths[0]} before"
                raise LocalError(message, field=self.source, fix=PAD_LISTS)
            sides.append(int(lengths[0]) if len(lengths) else 0)
            column = compute.list_flatten(column)
        if types.is_dictionary(column.type):
            column = column.cast(column.type.value_type)
        if types.is_decimal(column.type) or (types.is_boolean(column.type) and column.null_count):
            column = column.cast("float64")
        return numbers(column.to_numpy(zero_copy_only=False).reshape(rows, *sides), name, self.source)


PAD_LISTS = "pad them to one length, or give a DataLoader whose collate_fn pads each batch"


def _encoded(column: Any) -> tuple[list[str], Array]:
    """The different texts of a column, "" for null last, and for each row which of them it has. A text that is too long
    for a class name is cut, so that it takes no memory and is still refused."""
    from pyarrow import compute, types

    column = column.combine_chunks() if hasattr(column, "chunks") else column
    column = column if types.is_dictionary(column.type) else column.dictionary_encode()
    texts = compute.utf8_slice_codeunits(column.dictionary.cast("large_string"), 0, CLASS_NAME_MAX_CHARS + 1)
    codes = column.indices.cast("int64").fill_null(len(texts)).to_numpy(zero_copy_only=False)
    return [*(text or "" for text in texts.to_pylist()), ""], codes


def _looked_up(column: Any, values: Mapping[str, float]) -> Array:
    texts, codes = _encoded(column)
    dtype = np.int64 if all(isinstance(value, int) for value in values.values()) else np.float32
    with np.errstate(over="ignore"):  # infinity is refused later, by its row
        found: Array = np.array([values.get(text, 0) for text in texts], dtype)[codes]
    return found


def _is_missing(text: str) -> bool:
    return text.strip().lower() in MISSING


def _number(text: str) -> float:
    return int(text) if text.strip().lstrip("+-").isdecimal() and len(text) <= 18 else float(text)


def is_text(kind: Any) -> bool:
    """Whether a column of this type holds texts."""
    from pyarrow import types

    inner = kind.value_type if types.is_dictionary(kind) else kind
    return bool(types.is_string(inner) or types.is_large_string(inner) or types.is_string_view(inner))


def is_image(kind: Any) -> bool:
    """As Hugging Face stores them: the bytes of a file, or its path."""
    from pyarrow import types

    return bool(types.is_struct(kind) and kind.get_field_index("bytes") >= 0)


def _is_list(kind: Any) -> bool:
    from pyarrow import types

    return bool(types.is_list(kind) or types.is_large_list(kind) or types.is_fixed_size_list(kind))


def _is_numeric(kind: Any) -> bool:
    """Numbers, or lists of them at any depth."""
    from pyarrow import types

    kind = getattr(kind, "storage_type", kind)
    while _is_list(kind) or types.is_dictionary(kind):
        kind = kind.value_type
    return any(test(kind) for test in (types.is_floating, types.is_integer, types.is_boolean, types.is_decimal))

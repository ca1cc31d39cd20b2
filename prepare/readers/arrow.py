"""Reads Arrow columns of numbers, text, images or equal-length lists of numbers.

Text becomes numbers or class indices, and images get a common format. Each needs a first pass over the data.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from tempfile import SpooledTemporaryFile
from typing import Any

import numpy as np
import pyarrow
from pyarrow import compute, types

from ...executor.data import scratch
from ...executor.data.columns import Columns
from ...executor.data.tensors import Array
from ...executor.limits import CLASS_NAME_MAX_CHARS, COLUMNS_MAX, PIECE_MAX_BYTES
from ...protocol.causes import shortened
from ...protocol.errors import LocalError
from .arrow_records import features_of
from .column_types.table_types import TableTypes, type_columns
from .column_types.text_table import TextBatch, TextTable
from .file_options import FileOptions
from .pictures import ImageReader
from .reading import ReadOptions
from .values import LEAVE_OUT, Classes, class_names, numbers

Read = Callable[[Sequence[str]], Iterator[Any]]
"""A function that yields record batches or tables with the given columns. It may be called repeatedly."""
PAD_LISTS = "pad them to one length, or give a DataLoader whose collate_fn pads each batch"
ROWS_MAX = 65_536  # The maximum number of rows per piece.
_NESTING_MAX = 32


def chosen_columns(schema: Any, reading: ReadOptions, source: str) -> dict[str, str]:
    """Return `chosen_names` of a schema. Raises LocalError for problems that are visible in it."""
    if duplicate := next((name for name, count in Counter(schema.names).items() if count > 1), None):
        raise LocalError(f"has two columns named {duplicate!r}", field=source, fix="rename one of them")
    names = reading.chosen_names(schema.names, source)
    if reading.keep is None:  # pandas stores the index of a filtered frame as a column, and does not read it back.
        names = {name: name for name in names if not name.startswith("__index_l")}
    if len(names) > COLUMNS_MAX:
        raise LocalError(f"has {len(names)} columns", field=source, fix=f"at most {COLUMNS_MAX}; store arrays as lists")
    for name in list(names):
        if content := _unreadable_content(schema.field(name).type):
            fix = f"convert it to numbers or text, or {LEAVE_OUT}"
            error = LocalError(shortened(f"column {name!r} holds {content}", 200), field=source, fix=fix)
            reading.refuse_column(names.pop(name), error)
    return names


def class_labels(schema: Any) -> dict[str, Classes]:
    """Return the class names of the columns that hold class indices, from the metadata that Hugging Face writes."""
    return {
        name: tuple(map(str, feature["names"]))
        for name, feature in features_of(schema).items()
        if isinstance(feature, dict) and isinstance(feature.get("names"), list) and feature["names"]
    }


@contextmanager
def spooled(batches: Iterable[Any]) -> Iterator[Read]:
    """Keep record batches in a temporary file, so that their source is read only once."""
    with SpooledTemporaryFile(PIECE_MAX_BYTES, dir=str(scratch.folder())) as file:
        extents = list[tuple[int, int]]()
        schema = None
        for batch in batches:
            schema = batch.schema
            try:
                extents.append((file.tell(), file.write(batch.serialize())))
            except OSError as error:
                raise scratch.no_space_error(error, 2 * sum(size for _, size in extents)) from None

        def read(names: Sequence[str]) -> Iterator[Any]:
            for offset, size in extents:
                file.seek(offset)
                yield pyarrow.ipc.read_record_batch(pyarrow.py_buffer(file.read(size)), schema).select(names)

        yield read


@dataclass(frozen=True, slots=True)
class ArrowSource:
    """A source of Arrow batches that can be read repeatedly."""

    source: str
    schema: Any
    read: Read
    paths: bool = False
    """Whether an image may be given as a file path.

    This is off by default, so that the author of an untrusted table cannot pull the user's local files into a job.
    """
    options: FileOptions | None = None  # None for a source that takes none.

    def pieces(self, reading: ReadOptions) -> Iterator[Columns]:
        """Yield the selected columns, batch by batch."""
        with ExitStack() as spools:
            yield from self._pieces(reading, spools)

    def _pieces(self, reading: ReadOptions, spools: ExitStack) -> Iterator[Columns]:
        names = chosen_columns(self.schema, reading, self.source)
        labels = class_labels(self.schema)
        kinds = {name: self.schema.field(name).type for name in names}
        text_names = {
            name: new_name
            for name, new_name in names.items()
            if _is_read_as_text(kinds[name])
            or (new_name in reading.categorical and not kinds[name].num_fields and name not in labels)
        }
        text_types = self._text_types(text_names, reading, spools, is_whole_table=len(text_names) == len(names))
        names = {name: new_name for name, new_name in names.items() if name not in text_names or new_name in text_types}
        text_types.classes |= {names[name]: labels[name] for name in names if name in labels}
        readers = {name: self._image_reader(name, reading) for name in names if is_image(kinds[name])}
        size = next((reader.resized for reader in readers.values()), None)
        rows = min([ROWS_MAX, *(reader.rows_per_piece for reader in readers.values())])
        row = 0
        texts = (batch for _, batch in text_types.table.batches([names[name] for name in names if name in text_names]))
        other_names = [name for name in names if name not in text_names]
        parts = self._parts(other_names, rows) if other_names else None
        for part, text_part in _side_by_side(parts, texts):
            arrays = {}
            for name, new_name in names.items():
                if name in text_names:
                    arrays[new_name] = text_types.values(new_name, text_part.column(new_name))
                elif name in readers:
                    arrays[new_name] = readers[name].read(self._files(part.column(name)))
                else:
                    arrays[new_name] = self._numbers(part.column(name), name, row, reading.keeps_digits)
            notes = [note for reader in readers.values() for note in reader.notes]
            yield text_types.piece(arrays, notes, size=size, first_name=names.get(self.schema.names[0], ""))
            row += len(part)

    def _parts(self, names: Sequence[str], rows: int) -> Iterator[Any]:
        return (batch.slice(first, rows) for batch in self.read(names) for first in range(0, len(batch), rows))

    def _text_types(
        self, names: Mapping[str, str], reading: ReadOptions, spools: ExitStack, is_whole_table: bool
    ) -> TableTypes:
        """Type the columns that are read as text. An ordered category keeps its order and its unused values."""
        categories: dict[str, dict[str, None]] = {
            name: {} for name in names if getattr(self.schema.field(name).type, "ordered", False)
        }

        def string_batches() -> Iterator[Any]:
            for part in self._parts(list(names), ROWS_MAX) if names else ():
                for name, labels in categories.items():
                    labels |= dict.fromkeys(_strings(_one_array(part.column(name)).dictionary).to_pylist())
                    class_names(set(labels), name, self.source)
                yield pyarrow.record_batch({new_name: _strings(part.column(name)) for name, new_name in names.items()})

        def batches(chosen_names: Sequence[str]) -> Iterator[TextBatch]:
            row = 1
            for batch in read_strings(chosen_names):
                yield np.arange(row, row + len(batch)), batch
                row += len(batch)

        table = TextTable(
            self.source,
            list(names.values()),
            batches,
            locale=self.options.locale if self.options else "",
            option_names=("locale",) if self.options else (),
            has_types=True,
            may_repeat_header=is_whole_table,
        )
        categorical = [*reading.categorical, *(names[name] for name in categories)]
        read_strings = spools.enter_context(spooled(string_batches()))
        text_types = type_columns(table, table.names, replace(reading, categorical=categorical))
        for name, labels in categories.items():
            text_types.classes[names[name]] = tuple(labels | dict.fromkeys(text_types.classes.get(names[name], ())))
        return text_types

    def _image_reader(self, name: str, reading: ReadOptions) -> ImageReader:
        files = (file for batch in self.read([name]) for file in self._files(batch.column(name)))
        return ImageReader(files, self.source, reading.size)

    def _files(self, column: Any) -> Iterator[Path | bytes]:
        """Yield the bytes or the path of each image in a column."""
        for scalar in column:
            image = scalar.as_py() or {}
            data = image.get("bytes")
            path = image.get("path")
            if not isinstance(data, bytes) and not (self.paths and isinstance(path, str)):
                fix = "store the bytes of each image, as push_to_hub of Hugging Face does"
                raise LocalError("has a row without the bytes of its image", field=self.source, fix=fix)
            yield data if isinstance(data, bytes) else Path(str(path))

    def _numbers(self, column: Any, name: str, row: int, keeps_digits: bool) -> Array:
        rows = len(column)
        shape = list[int]()
        if hasattr(column.type, "storage_type"):
            column = column.cast(column.type.storage_type)
        while _is_list(column.type):
            lengths = compute.list_value_length(column).fill_null(0).to_numpy(zero_copy_only=False)
            ragged = np.flatnonzero(lengths != lengths[:1])
            if len(ragged):
                bad_row = row + int(ragged[0]) // int(np.prod(shape, dtype=int)) + 1
                message = f"column {name!r} has {lengths[ragged[0]]} numbers in row {bad_row}, and {lengths[0]} before"
                raise LocalError(message, field=self.source, fix=PAD_LISTS)
            shape.append(int(lengths[0]) if len(lengths) else 0)
            column = compute.list_flatten(column)
        if types.is_dictionary(column.type):
            column = column.cast(column.type.value_type)
        if types.is_decimal(column.type) or (types.is_boolean(column.type) and column.null_count):
            column = column.cast("float64")
        return numbers(column.to_numpy(zero_copy_only=False).reshape(rows, *shape), name, self.source, keeps_digits)


def _side_by_side(parts: Iterator[Any] | None, texts: Iterator[Any]) -> Iterator[tuple[Any, Any]]:
    """Yield batches of the same rows from two sets of columns, whose own batches may end at different rows."""
    if parts is None:
        yield from ((text_part, text_part) for text_part in texts)
        return
    waiting_texts = next(texts, None)
    for part in parts:
        while waiting_texts is not None and len(part) > len(waiting_texts):
            yield part.slice(0, len(waiting_texts)), waiting_texts
            part, waiting_texts = part.slice(len(waiting_texts)), next(texts)
        yield part, waiting_texts and waiting_texts.slice(0, len(part))
        if waiting_texts is not None:
            waiting_texts = waiting_texts.slice(len(part)) or next(texts, None)


def _one_array(column: Any) -> Any:
    return column.combine_chunks() if hasattr(column, "chunks") else column


def _strings(column: Any) -> Any:
    """Return a column as plain strings, with "" for null.

    Overlong texts are truncated to just above the class name limit, so they use little memory but are still rejected.
    """
    column = _one_array(column)
    if types.is_dictionary(column.type):
        texts = _strings(column.dictionary).take(column.indices)
    else:
        texts = compute.utf8_slice_codeunits(column.cast("large_string"), 0, CLASS_NAME_MAX_CHARS + 1).cast("string")
    return texts.fill_null("") if texts.null_count else texts


def is_text(arrow_type: Any) -> bool:
    """Return whether an Arrow type holds text."""
    inner = arrow_type.value_type if types.is_dictionary(arrow_type) else arrow_type
    return bool(types.is_string(inner) or types.is_large_string(inner) or types.is_string_view(inner))


def _is_read_as_text(arrow_type: Any) -> bool:
    """Return whether an Arrow type holds text, or dates and times, which then follow the rules for those in CSV."""
    is_date = types.is_timestamp(arrow_type) or types.is_date(arrow_type) or types.is_time(arrow_type)
    return is_text(arrow_type) or bool(is_date)


def is_image(arrow_type: Any) -> bool:
    """Return whether an Arrow type is Hugging Face's image struct, which holds a file's bytes or its path."""
    return bool(types.is_struct(arrow_type) and arrow_type.get_field_index("bytes") >= 0)


def _is_list(arrow_type: Any) -> bool:
    return bool(types.is_list(arrow_type) or types.is_large_list(arrow_type) or types.is_fixed_size_list(arrow_type))


def _unreadable_content(arrow_type: Any) -> str:
    """Describe what an Arrow type holds, unless that is text, images, numbers or nested lists of numbers."""
    if _is_read_as_text(arrow_type) or is_image(arrow_type):
        return ""
    inner = getattr(arrow_type, "storage_type", arrow_type)
    depth = 0
    while _is_list(inner) or types.is_dictionary(inner):
        inner = inner.value_type
        depth += 1
    if depth > _NESTING_MAX:
        return f"lists that are nested {depth} deep, and at most {_NESTING_MAX} can be read"
    is_numeric = any(test(inner) for test in (types.is_floating, types.is_integer, types.is_boolean, types.is_decimal))
    return "" if is_numeric else str(arrow_type)

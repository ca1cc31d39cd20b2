"""Reads Arrow columns of numbers, text, images or equal-length lists of numbers.

Text becomes class indices, and images are converted to a common format. Each needs an extra pass over the data first.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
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
from ..datasets.locales import date_order_in
from ..datasets.number_formats import (
    Cell,
    FileEvidence,
    NumberEvidence,
    NumberFormat,
    NumberReading,
    common_decimal_mark,
    dash_note,
)
from ..datasets.table_columns import TableColumns, trained_formats
from .arrow_records import features_of
from .file_options import FileOptions
from .labels import are_quantities, read_as_numbers, spelling_note
from .pictures import ImageReader
from .reading import ReadOptions
from .values import LEAVE_OUT, Classes, class_names, numbers

Read = Callable[[Sequence[str]], Iterator[Any]]
"""A function that yields record batches or tables with the given columns. It may be called repeatedly."""


def chosen_columns(schema: Any, keep: Sequence[str] | None, source: str) -> list[str]:
    """Return the names of the columns to read. Raises LocalError for problems that are visible in the schema."""
    if duplicate := next((name for name, count in Counter(schema.names).items() if count > 1), None):
        raise LocalError(f"has two columns named {duplicate!r}", field=source, fix="rename one of them")
    if missing := [name for name in keep or () if name not in schema.names]:
        raise LocalError(
            f"has no column {missing[0]!r}", field=source, fix=shortened(f"it has {', '.join(schema.names)}", 200)
        )
    # pandas stores the index of a filtered or shuffled frame as a column, and does not read it back as one
    names = [name for name in schema.names if (name in keep if keep is not None else not name.startswith("__index_l"))]
    if len(names) > COLUMNS_MAX:
        raise LocalError(f"has {len(names)} columns", field=source, fix=f"at most {COLUMNS_MAX}; store arrays as lists")
    for name in names:
        arrow_type = schema.field(name).type
        if not (_is_read_as_text(arrow_type) or is_image(arrow_type) or _is_numeric(arrow_type)):
            message = shortened(f"column {name!r} holds {arrow_type}", 200)
            raise LocalError(message, field=source, fix=f"convert it to numbers or text, or {LEAVE_OUT}")
    return names


def class_labels(schema: Any) -> dict[str, Classes]:
    """Return each column's class names from the metadata that Hugging Face writes."""
    return {
        name: tuple(map(str, feature["names"]))
        for name, feature in features_of(schema).items()
        if isinstance(feature, dict) and isinstance(feature.get("names"), list)
    }


@dataclass(frozen=True, slots=True)
class ArrowSource:
    """A source of Arrow batches that can be read repeatedly."""

    source: str
    schema: Any
    read: Read
    # The class names of columns that already hold class indices.
    labels: Mapping[str, Classes] = field(default_factory=dict)
    paths: bool = False
    """Whether an image may be given as a file path.

    This is off by default, so that the author of an untrusted table cannot pull the user's local files into a job.
    """
    options: FileOptions | None = None  # None for a source that takes none.

    def pieces(self, reading: ReadOptions) -> Iterator[Columns]:
        """Yield the selected columns, batch by batch."""
        names = chosen_columns(self.schema, reading.keep, self.source)
        kinds = {name: self.schema.field(name).type for name in names}
        classes = {name: self.labels[name] for name in names if name in self.labels}
        values = dict[str, dict[str, float]]()
        notes = list[str]()
        categorical_names = {name for name in reading.categorical if name in kinds and not kinds[name].num_fields} - {
            *classes
        }
        text_names = [name for name in names if _is_read_as_text(kinds[name]) or name in categorical_names]
        texts_by_column = self._distinct_texts(text_names)
        if len(names) > 1 and all(name in texts_by_column.get(name, ()) for name in names):
            places = {self._row_of(name, name) for name in names}
            if len(places) == 1:
                raise LocalError(f"{places.pop()} repeats the header", field=self.source, fix=HEADER_FIX)
        number_readings = self._number_readings(texts_by_column, reading)
        formats = {name: read.format for name, read in number_readings.items() if read.format != NumberFormat()}
        for name, column_texts in texts_by_column.items():
            locate = partial(self._row_of, name)
            if getattr(kinds[name], "ordered", False):
                classes[name] = tuple(column_texts)
            elif name not in number_readings:
                classes[name] = class_names(set(column_texts), name, self.source)
                notes += spelling_note(name, column_texts, locate)
                notes += [] if name in reading.categorical else date_note(name, column_texts)
            else:
                values[name] = dict(zip(column_texts, number_readings[name].values(column_texts), strict=True))
                notes.append(f"column {name!r} holds numbers as text, and is read as numbers")
                notes += number_readings[name].notes
            values.setdefault(name, {label: number for number, label in enumerate(classes.get(name, ()))})
        notes += dash_note(number_readings)
        readers = {name: self._image_reader(name, reading) for name in names if is_image(kinds[name])}
        size = next((reader.resized for reader in readers.values()), None)
        locale = self.options.locale if self.options else ""
        date_order = date_order_in(locale) if locale else ""
        row = 0
        for batch in filter(len, self.read(names)):
            rows = min([len(batch), *(reader.rows_per_piece for reader in readers.values())])
            for part in (batch.slice(first, rows) for first in range(0, len(batch), rows)):
                arrays = {}
                for name in names:
                    if name in values:
                        arrays[name] = _map_values(part.column(name), values[name])
                    elif name in readers:
                        arrays[name] = readers[name].read(self._files(part.column(name)))
                    else:
                        arrays[name] = self._numbers(part.column(name), name, row)
                piece_notes = (*notes, *(note for reader in readers.values() for note in reader.notes))
                yield TableColumns(
                    arrays,
                    self.source,
                    classes,
                    notes=piece_notes,
                    size=size,
                    number_formats=formats,
                    date_order=date_order,
                )
                row += len(part)

    def _distinct_texts(self, names: list[str]) -> dict[str, dict[str, None]]:
        """Return each column's distinct texts in order of appearance, or in category order if it is ordered."""
        texts_by_column: dict[str, dict[str, None]] = {name: {} for name in names}
        for batch in self.read(names) if names else ():
            for name in names:
                column = batch.column(name)
                texts, codes = _dictionary_encode(column)
                category_codes = (
                    range(len(texts) - 1) if getattr(self.schema.field(name).type, "ordered", False) else ()
                )
                texts_by_column[name] |= dict.fromkeys(
                    texts[code] for code in [*category_codes, *np.unique(codes).tolist()]
                )
                if len(texts_by_column[name]) > CLASSES_MAX or any(len(text) > CLASS_NAME_MAX_CHARS for text in texts):
                    class_names(set(texts_by_column[name]), name, self.source)
            if sum(map(len, texts_by_column.values())) > TABLE_CLASSES_MAX:
                message = f"has more than {TABLE_CLASSES_MAX} distinct text values"
                raise LocalError(message, field=self.source, fix="choose columns with inputs=[…] (--columns)")
        return texts_by_column

    def _number_readings(
        self, texts_by_column: Mapping[str, Collection[str]], reading: ReadOptions
    ) -> dict[str, NumberReading]:
        """Return how each text column that holds numbers is read. Raises LocalError if only most of its values are."""
        trained = {**reading.number_formats, **trained_formats()}
        evidence_by_column = {}
        for name, texts in texts_by_column.items():
            has_numbered_classes = name == reading.target_column and all(map(str.isdecimal, texts))
            if (
                name in reading.categorical
                or has_numbered_classes
                or getattr(self.schema.field(name).type, "ordered", False)
            ):
                continue
            evidence = NumberEvidence.of(texts)
            if are_quantities(texts) or evidence.are_amounts or (name in trained and evidence.first_text is None):
                evidence_by_column[name] = evidence
        file = FileEvidence(
            self.source,
            locale=self.options.locale if self.options else "",
            takes_options=self.options is not None,
            decimal_mark=lambda: common_decimal_mark(evidence_by_column.values()),
        )
        columns = {
            name: (
                evidence,
                texts_by_column[name],
                replace(file.for_column(name, trained, evidence_by_column), locate=partial(self._row_of_cell, name)),
            )
            for name, evidence in evidence_by_column.items()
        }
        return read_as_numbers(columns)

    def _row_of_cell(self, name: str, cell: Cell) -> str:
        return self._row_of(name, cell.text)

    def _row_of(self, name: str, text: str) -> str:
        row = 1
        for batch in self.read([name]):
            texts, codes = _dictionary_encode(batch.column(name))
            matches = np.flatnonzero(np.array([value == text for value in texts])[codes])
            row += int(matches[0]) if len(matches) else len(codes)
            if len(matches):
                break
        return f"row {row}"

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

    def _numbers(self, column: Any, name: str, row: int) -> Array:
        from pyarrow import compute, types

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
        return numbers(column.to_numpy(zero_copy_only=False).reshape(rows, *shape), name, self.source)


PAD_LISTS = "pad them to one length, or give a DataLoader whose collate_fn pads each batch"


def _dictionary_encode(column: Any) -> tuple[list[str], Array]:
    """Dictionary-encode a column: return its distinct texts, with "" for null last, and each row's index into them.

    Overlong texts are truncated to just above the class name limit, so they use little memory but are still rejected.
    """
    from pyarrow import compute, types

    column = column.combine_chunks() if hasattr(column, "chunks") else column
    column = column if types.is_dictionary(column.type) else column.dictionary_encode()
    texts = compute.utf8_slice_codeunits(column.dictionary.cast("large_string"), 0, CLASS_NAME_MAX_CHARS + 1)
    codes = column.indices.cast("int64").fill_null(len(texts)).to_numpy(zero_copy_only=False)
    return [*(text or "" for text in texts.to_pylist()), ""], codes


def _map_values(column: Any, values: Mapping[str, float]) -> Array:
    texts, codes = _dictionary_encode(column)
    dtype = np.int64 if all(isinstance(value, int) for value in values.values()) else np.float32
    with np.errstate(over="ignore"):  # infinity is refused later, by its row
        array: Array = np.array([values.get(text, 0) for text in texts], dtype)[codes]
    return array


def is_text(arrow_type: Any) -> bool:
    """Return whether an Arrow type holds text."""
    from pyarrow import types

    inner = arrow_type.value_type if types.is_dictionary(arrow_type) else arrow_type
    return bool(types.is_string(inner) or types.is_large_string(inner) or types.is_string_view(inner))


def _is_read_as_text(arrow_type: Any) -> bool:
    """Return whether an Arrow type holds text, or dates and times, which then follow the rules for those in CSV."""
    from pyarrow import types

    is_date = types.is_timestamp(arrow_type) or types.is_date(arrow_type) or types.is_time(arrow_type)
    return is_text(arrow_type) or bool(is_date)


def is_image(arrow_type: Any) -> bool:
    """Return whether an Arrow type is Hugging Face's image struct, which holds a file's bytes or its path."""
    from pyarrow import types

    return bool(types.is_struct(arrow_type) and arrow_type.get_field_index("bytes") >= 0)


def _is_list(arrow_type: Any) -> bool:
    from pyarrow import types

    return bool(types.is_list(arrow_type) or types.is_large_list(arrow_type) or types.is_fixed_size_list(arrow_type))


def _is_numeric(arrow_type: Any) -> bool:
    """Return whether an Arrow type holds numbers, or nested lists of numbers."""
    from pyarrow import types

    arrow_type = getattr(arrow_type, "storage_type", arrow_type)
    while _is_list(arrow_type) or types.is_dictionary(arrow_type):
        arrow_type = arrow_type.value_type
    return any(test(arrow_type) for test in (types.is_floating, types.is_integer, types.is_boolean, types.is_decimal))

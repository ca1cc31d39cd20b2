"""Reads Parquet files. A few kilobytes can decode to gigabytes, so the footer is checked before any page is read."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pyarrow import parquet

from ...executor.data.columns import Columns
from ...executor.limits import CLASS_NAME_MAX_CHARS, DATASET_MAX_BYTES, EXAMPLE_MAX_BYTES, EXAMPLES_MAX, PIECE_MAX_BYTES
from ...protocol.errors import LocalError
from .arrow import PAD_LISTS, ArrowSource, chosen_columns, is_text
from .arrow_records import BUFFER_BYTES, reporting_arrow_errors
from .reading import ReadOptions
from .values import LEAVE_OUT

_ROWS_MAX = 65_536  # The maximum number of rows per piece.
ROW_MAX_BYTES = 64 * 1024**2  # decoding takes several times as much
_RATIO_MAX = 100  # A column chunk with a higher compression ratio may be a decompression bomb.
_VALUE_BYTES = 8  # The size of a decoded number.


def parquet_pieces(path: Path, reading: ReadOptions) -> Iterator[Columns]:
    """Yield the rows of a Parquet file in pieces of bounded size."""
    with reporting_arrow_errors(path):
        with parquet.ParquetFile(path) as file:
            schema = file.schema_arrow
            metadata = file.metadata
        footer = _Footer.of(metadata, schema, list(chosen_columns(schema, reading, str(path))), str(path))
        options = {"read_dictionary": footer.dictionaries, "buffer_size": BUFFER_BYTES, "pre_buffer": False}
        with parquet.ParquetFile(path, metadata=metadata, **options) as file:

            def read(names: Sequence[str]) -> Iterator[Any]:
                for group in range(metadata.num_row_groups):
                    yield from file.iter_batches(footer.rows_per_piece, [group], list(names), use_threads=False)

            yield from ArrowSource(str(path), schema, read).pieces(reading)


@dataclass(frozen=True, slots=True)
class _Footer:
    """The options, derived from a file's footer, for reading it in bounded memory."""

    rows_per_piece: int
    dictionaries: list[str]  # columns of texts or bytes, which stay encoded so that a repeated value is held once

    @classmethod
    def of(cls, metadata: Any, schema: Any, names: Sequence[str], source: str) -> _Footer:
        """Inspect the footer. Raises LocalError if the selected columns are too large in total or per row."""
        too_large = f"at most {EXAMPLES_MAX} examples, and {DATASET_MAX_BYTES >> 30} GiB"
        groups = [metadata.row_group(number) for number in range(metadata.num_row_groups)]
        if (count := max(metadata.num_rows, sum(group.num_rows for group in groups))) > EXAMPLES_MAX:
            raise LocalError(f"has {count} rows", field=source, fix=too_large)
        rows = _ROWS_MAX
        values = 0
        dictionary_paths = set[str]()
        delta_paths = set[str]()
        selected_names = set(names)
        for group in filter(lambda group: group.num_rows > 0, groups):
            size = 0
            inflated_bytes = 0
            for chunk in map(group.column, range(group.num_columns)):
                path = chunk.path_in_schema
                if (name := _column_of(path, selected_names)) is None:
                    continue
                _check_chunk(chunk, group.num_rows, name, is_text(schema.field(name).type), source)
                size += max(_VALUE_BYTES * chunk.num_values, chunk.total_uncompressed_size)
                values += chunk.num_values
                if chunk.total_uncompressed_size > _RATIO_MAX * chunk.total_compressed_size:
                    inflated_bytes += chunk.total_uncompressed_size
                if chunk.physical_type == "BYTE_ARRAY":
                    if any(encoding.startswith("DELTA") for encoding in chunk.encodings):
                        delta_paths.add(path)
                    else:
                        dictionary_paths.add(path)
                    # Each row may repeat the longest value at no cost.
                    if path in delta_paths or path not in selected_names:
                        rows = min(rows, max(1, EXAMPLE_MAX_BYTES // max(1, chunk.total_uncompressed_size)))
            if size > group.num_rows * ROW_MAX_BYTES:
                message = f"has rows that take {size // group.num_rows >> 20} MiB each"
                raise LocalError(message, field=source, fix=f"at most {ROW_MAX_BYTES >> 20} MiB for an example")
            if inflated_bytes > EXAMPLE_MAX_BYTES:  # it may be one page, which is unpacked whole
                message = (
                    f"has a row group with an extreme compression ratio that decompresses to {inflated_bytes >> 20} MiB"
                )
                raise LocalError(message, field=source, fix="write it again with a smaller row_group_size")
            rows = min(rows, PIECE_MAX_BYTES * group.num_rows // max(1, size))
        if values > DATASET_MAX_BYTES:
            raise LocalError(f"has {values} values", field=source, fix=too_large)
        # pyarrow cannot read nested columns as dictionaries.
        return cls(max(1, rows), sorted((dictionary_paths - delta_paths) & selected_names))


def _column_of(path: str, names: set[str]) -> str | None:
    """Return the selected column that a leaf such as `image.bytes` belongs to."""
    while path and path not in names:
        path = path.rpartition(".")[0]
    return path or None


def _check_chunk(chunk: Any, rows: int, name: str, text: bool, source: str) -> None:
    if text and chunk.total_uncompressed_size > PIECE_MAX_BYTES + rows * 4 * CLASS_NAME_MAX_CHARS:
        raise LocalError(f"column {name!r} holds long texts, not classes", field=source, fix=LEAVE_OUT)
    # A single row could hold nearly all of the values.
    if chunk.num_values % rows and _VALUE_BYTES * chunk.num_values > PIECE_MAX_BYTES:
        raise LocalError(f"column {name!r} has lists of different lengths", field=source, fix=PAD_LISTS)

"""Reads records whose values are all text: the rows of a CSV or Excel table, and the sections of a text file."""

from __future__ import annotations

from collections.abc import Iterator

from ...executor.limits import EXAMPLES_MAX
from ...protocol.errors import LocalError
from .chat_forms import RECORD_COLUMNS
from .data_file import DataFile
from .decoding import open_text
from .record import ChatRecord, OnBadLine, refuse_line

SECTION_CHARS = 1 << 18  # A tokenizer needs several hundred bytes of memory for each character of one text.


def text_sections(source: DataFile) -> Iterator[ChatRecord]:
    """Yield a text file as one document, or a long file as sections that end with a line."""
    line = 1
    with open_text(source) as file:
        while text := file.read(SECTION_CHARS) + file.readline(SECTION_CHARS):
            if "\0" in text:
                raise LocalError("has null bytes, so it is not a text", field=source.name, fix="save the file as UTF-8")
            text = text.replace("\r\n", "\n").replace("\r", "\n")
            yield ChatRecord({"text": text}, line, in_lines=True)
            line += text.count("\n")


def table_records(
    source: DataFile, on_bad_line: OnBadLine = refuse_line, rows_needed: int = EXAMPLES_MAX
) -> Iterator[ChatRecord]:
    """Yield the examples of a table."""
    from .rows.cell_table import read_table  # It imports pyarrow.

    with read_table(source, RECORD_COLUMNS, on_bad_line, is_text=True, rows_needed=rows_needed) as table:
        names = [name or "Unnamed: 0" for name in table.names]  # pandas writes its index without a name.
        for lines, columns in table.batches(table.names):
            for line, *cells in zip(lines.tolist(), *(column.to_pylist() for column in columns.values()), strict=True):
                yield ChatRecord(
                    dict(zip(names, cells, strict=True)),
                    line,
                    in_lines=bool(table.layout.separator),
                    storage="csv",
                    notes=(table.quote_notes[line],) if line in table.quote_notes else (),
                    source_notes=table.notes,
                )
        if table.error:
            raise table.error

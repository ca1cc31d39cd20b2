"""Reads records whose values are all text: the rows of a CSV or Excel table, and the sections of a text file."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from ...protocol.errors import LocalError
from .chat_forms import RECORD_COLUMNS
from .data_file import DataFile
from .decoding import open_text
from .record import ChatRecord, OnBadLine, refuse_line
from .table_rows import misfit_errors, open_table

SECTION_CHARS = 1 << 18  # A tokenizer needs several hundred bytes of memory for each character of one text.
_HELD_ERRORS_MAX = 100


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


def table_records(source: DataFile, on_bad_line: OnBadLine = refuse_line) -> Iterator[ChatRecord]:
    """Yield the examples of a table. The last one carries the note on what was left out, which is only known then."""
    with open_table(source, RECORD_COLUMNS, is_text=True) as table:
        layout = table.layout
        names = [name or "Unnamed: 0" for name in layout.names]  # pandas writes its index without a name.
        held_record = list[ChatRecord]()
        held_errors = list[LocalError]()  # Those of the lines below the held record.

        def release(*notes: str) -> Iterator[ChatRecord]:
            if held_record:
                record = held_record.pop()
                yield replace(record, source_notes=(*record.source_notes, *notes)) if notes else record
            while held_errors:
                on_bad_line(held_errors.pop(0))

        batches = table.batches
        while True:
            try:
                rows = next(batches, None)
            except LocalError:
                yield from release()
                raise
            if rows is None:
                break
            errors = misfit_errors(rows, layout, source)
            for line, cells, note in rows:
                if line not in errors or len(held_errors) == _HELD_ERRORS_MAX:
                    yield from release()
                if line in errors:
                    held_errors.append(errors[line])
                    continue
                held_record.append(
                    ChatRecord(
                        dict(zip(names, map(cells.__getitem__, layout.places), strict=True)),
                        line,
                        in_lines=not layout.is_workbook,
                        storage="csv",
                        notes=(note,) if note else (),
                        source_notes=table.notes,
                    )
                )
        yield from release(*table.findings.notes(layout.header_lines))

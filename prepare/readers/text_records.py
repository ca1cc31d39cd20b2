"""Reads records whose values are all text: the rows of a CSV file, and the sections of a text file."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import zip_longest
from pathlib import Path

from ...protocol.errors import LocalError, LocatedError
from ..datasets.class_checks import HEADER_FIX, check_names, header_key, repeats_header
from .csv_splitting import split_csv
from .record import ChatRecord, OnBadLine, refuse_line
from .text import open_text

SECTION_CHARS = 1 << 18  # A tokenizer needs several hundred bytes of memory for each character of one text.


def text_sections(path: Path) -> Iterator[ChatRecord]:
    """Yield a text file as one document, or a long file as sections that end with a line."""
    line = 1
    with open_text(path) as file:
        while text := file.read(SECTION_CHARS) + file.readline(SECTION_CHARS):
            if "\0" in text:
                raise LocalError("has null bytes, so it is not a text", field=str(path), fix="save the file as UTF-8")
            text = text.replace("\r\n", "\n").replace("\r", "\n")
            yield ChatRecord({"text": text}, line, in_lines=True)
            line += text.count("\n")


def csv_rows(path: Path, on_bad_line: OnBadLine = refuse_line) -> Iterator[ChatRecord]:
    """Read CSV records. Spaces after a delimiter are kept, unless the header has such spaces too."""
    with split_csv(path, is_text=True) as (delimiter, rows):
        header_line, header, header_note = next(rows, (0, [""], ""))
        names = [name.strip() for name in header]
        check_names(names, str(path))
        labels = [names[0] or "Unnamed: 0", *names[1:]]  # pandas writes its index without a name.
        header_keys = set(map(header_key, names))
        source_notes = (f"line {header_line}: {header_note}",) if header_note else ()
        fix = f"begin with the names of the columns, and quote cells that contain {delimiter!r}"
        for line, cells, note in rows:
            has_unnamed_value = any(cell for cell, label in zip_longest(cells, labels) if not label)
            if has_unnamed_value or any(names[len(cells) :]):
                is_unnamed = has_unnamed_value and len(cells) <= len(names)
                problem = "a value without a name in" if is_unnamed else f"{len(cells)} cells, which do not match"
                message = f" has {problem} the header in line {header_line}"
                on_bad_line(LocatedError(f"line {line}", message, field=str(path), fix=fix))
            elif header_key(cells[0]) in header_keys and repeats_header(names, cells):
                on_bad_line(LocatedError(f"line {line}", " repeats the header", field=str(path), fix=HEADER_FIX))
            else:
                row = {label: cell for label, cell in zip(labels, cells, strict=False) if label}
                notes = (note,) if note else ()
                yield ChatRecord(row, line, in_lines=True, storage="csv", notes=notes, source_notes=source_notes)

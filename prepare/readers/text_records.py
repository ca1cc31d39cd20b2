"""Reads records whose values are all text: the rows of a CSV file, and the sections of a text file."""

from __future__ import annotations

import csv
from collections.abc import Iterator
from pathlib import Path

from ...executor.limits import CHAT_RECORD_MAX_CHARS
from ...protocol.errors import LocalError, LocatedError
from .record import ChatRecord, OnBadLine, refuse_line
from .sources import format_suffix
from .text import open_text

_DELIMITERS = ",;\t|"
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
    previous_limit = csv.field_size_limit(CHAT_RECORD_MAX_CHARS)
    line = 1
    try:
        with open_text(path) as file:
            header = ""
            while not header.strip(f"{_DELIMITERS} \r\n") or header.lower().startswith("sep="):
                if not (header := file.readline(CHAT_RECORD_MAX_CHARS)):
                    return
                line += 1
            default = "\t" if format_suffix(path) == ".tsv" else ","  # A header of one column shows no delimiter.
            delimiter = max(default + _DELIMITERS, key=header.count)
            first_line = line
            names = [name.strip() for name in next(csv.reader([header], delimiter=delimiter, skipinitialspace=True))]
            if len(set(filter(None, names))) != len(list(filter(None, names))):
                raise LocalError("has two columns of the same name", field=str(path), fix="rename one of them")
            labels = [names[0] or "Unnamed: 0", *names[1:]]  # pandas writes its index without a name.
            rows = csv.reader(file, delimiter=delimiter, strict=True, skipinitialspace=f"{delimiter} " in header)
            for cells in rows:
                if any(cell.strip() for cell in cells):
                    row = {name: cell for name, cell in zip(labels, cells, strict=False) if name}
                    extra = [
                        cell for offset, cell in enumerate(cells) if offset and not any(names[offset : offset + 1])
                    ]
                    if any(extra) or any(names[len(cells) :]):
                        is_unnamed = any(extra) and len(cells) <= len(names)
                        cell_count = f"{len(cells)} cells, which do not match"
                        message = f" has {'a value without a name in' if is_unnamed else cell_count} the header in line"
                        fix = f"begin with the names of the columns, and quote cells that contain {delimiter!r}"
                        on_bad_line(
                            LocatedError(f"line {line}", f"{message} {first_line - 1}", field=str(path), fix=fix)
                        )
                    else:
                        yield ChatRecord(row, line, in_lines=True, storage="csv")
                line = first_line + rows.line_num
    except csv.Error as error:
        raise LocatedError(f"line {line}", f" is not CSV: {error}", field=str(path), fix="check its quotes") from None
    finally:
        csv.field_size_limit(previous_limit)

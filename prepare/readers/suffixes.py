"""What a file's name says: its format, and the options after a `?`, as in `sales.csv?header=3`."""

from __future__ import annotations

import os
import re
from pathlib import Path

JSON_SUFFIXES = (".jsonl", ".json", ".ndjson")
CSV_SUFFIXES = (".csv", ".tsv")
EXCEL_SUFFIXES = (".xlsx", ".xlsm", ".xls")  # The last one is only recognized, to say how to convert it.
ARROW_SUFFIXES = (".arrow", ".feather")
MARKDOWN_SUFFIXES = (".md", ".markdown")
DOCUMENT_SUFFIXES = (".txt", *MARKDOWN_SUFFIXES)
DATA_SUFFIXES = (".data", ".dat")  # They do not name a format.
VAGUE_SUFFIXES = (".txt", *DATA_SUFFIXES, "")  # The content decides whether such a file is a table.
TEXT_SUFFIXES = (*JSON_SUFFIXES, *CSV_SUFFIXES, *DOCUMENT_SUFFIXES)
RECORD_SUFFIXES = (*TEXT_SUFFIXES, *EXCEL_SUFFIXES, ".parquet", *ARROW_SUFFIXES)
_COMPRESSED_SUFFIXES = (".gz", ".bz2", ".xz", ".zst", ".zip")
SHEET_QUERY = "?sheet="
OPTION_NAMES = ("sheet", "header", "rows", "columns", "separator", "encoding", "locale", "format")
_OPTIONS_START = re.compile(rf"\?(?:{'|'.join(OPTION_NAMES)})=")
_NAME_MAX_CHARS = 255


def split_sheet(source: str | Path) -> tuple[str, str]:
    """Split a path or an upload's id before its options, such as `?sheet=NAME`. Other sources end with "".

    A download may be called `export?format=csv.csv`, so the longest name of an existing file counts.
    """
    text = str(source)
    name_start = max(text.rfind("/"), text.rfind("\\")) + 1
    ends = [match.start() for match in _OPTIONS_START.finditer(text, max(name_start, 1))]
    if not ends:
        return text, ""
    longer_ends = (end for end in (len(text), *reversed(ends[1:])) if end - name_start <= _NAME_MAX_CHARS)
    end = next((end for end in longer_ends if os.path.isfile(os.path.expanduser(text[:end]))), ends[0])
    return text[:end], text[end:]


def file_of(path: str | Path) -> Path:
    """Return a path without its options."""
    return Path(split_sheet(path)[0])


def name_suffix(path: str | Path) -> str:
    """Return the suffix of a file's name that stands for its format, such as ".jsonl" for `chats.JSONL.gz`."""
    stem, suffix = os.path.splitext(split_sheet(path)[0].lower())
    inner_suffix = os.path.splitext(stem)[1]
    is_compressed = suffix in _COMPRESSED_SUFFIXES and inner_suffix in (*TEXT_SUFFIXES, *DATA_SUFFIXES)
    return inner_suffix if is_compressed else suffix

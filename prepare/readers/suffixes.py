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
_WITH_OPTIONS = re.compile(rf"(.+?)(\?(?:{'|'.join(OPTION_NAMES)})=[^/\\]*)", re.DOTALL)


def split_sheet(source: str | Path) -> tuple[str, str]:
    """Split a path or an upload's id before its options, such as `?sheet=NAME`. Other sources end with ""."""
    match = _WITH_OPTIONS.fullmatch(str(source))
    return (match[1], match[2]) if match else (str(source), "")


def file_of(path: str | Path) -> Path:
    """Return a path without its options."""
    return Path(split_sheet(path)[0])


def name_suffix(path: str | Path) -> str:
    """Return the suffix of a file's name that stands for its format, such as ".jsonl" for `chats.JSONL.gz`."""
    stem, suffix = os.path.splitext(split_sheet(path)[0].lower())
    inner_suffix = os.path.splitext(stem)[1]
    is_compressed = suffix in _COMPRESSED_SUFFIXES and inner_suffix in (*TEXT_SUFFIXES, *DATA_SUFFIXES)
    return inner_suffix if is_compressed else suffix

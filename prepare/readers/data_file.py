"""Parses the name of a data file, such as `sales.csv.gz?header=3`, into the one value that its readers get."""

from __future__ import annotations

import os
import re
from collections.abc import Hashable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from ...protocol.causes import cause_of
from ...protocol.errors import LocalError
from .file_options import OPTION_NAMES, FileOptions, parse_options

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
_OPTIONS_START = re.compile(rf"\?(?:{'|'.join(OPTION_NAMES)})=")
_NAME_MAX_CHARS = 255
_TABLE_OPTIONS = ("header", "rows", "columns", "locale", "format=table")
_USED_OPTIONS: dict[str, tuple[str, ...]] = {
    **dict.fromkeys(CSV_SUFFIXES, ("separator", "encoding", *_TABLE_OPTIONS)),
    **dict.fromkeys(EXCEL_SUFFIXES, ("sheet", "hidden", *_TABLE_OPTIONS)),
    **dict.fromkeys(JSON_SUFFIXES, ("encoding", "locale")),
    **dict.fromkeys(DOCUMENT_SUFFIXES, ("encoding", "format=text")),
    **dict.fromkeys((".parquet", *ARROW_SUFFIXES, ".npz", ".npy"), ()),
}


@dataclass(frozen=True, slots=True)
class DataFile:
    """A file or folder of data, and how its user wants it read."""

    name: str  # As the user gave it, with its options. Messages use it.
    path: Path
    suffix: str  # Such as ".jsonl" for `chats.JSONL.gz`.
    options: FileOptions
    # `open_text` adds a note as soon as it meets a code page that the user has not named.
    encoding_notes: list[str] = field(default_factory=list, compare=False)

    @property
    def stated_format(self) -> str | None:
        """The suffix of the format that the name and the options state, or None if only the content can tell."""
        if self.suffix not in VAGUE_SUFFIXES:
            return self.suffix
        if not self.options.describes_content:
            return None
        return ".txt" if self.options.format == "text" else ".csv"


def file_version(path: Path) -> Hashable:
    """Return a key that changes with a file's content, for remembering what a reading has found. Raises OSError."""
    status = path.stat()
    return path.absolute(), status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns


def parse_file(source: str | Path) -> DataFile:
    """Parse a path with its options. Raises LocalError for an option that is malformed, or that would be ignored."""
    path, query = split_options(source)
    file = DataFile(str(source), Path(path), name_suffix(path), parse_options(query[1:], str(source)))
    if (used_options := _USED_OPTIONS.get(file.stated_format or "")) is None:
        return file
    for name in OPTION_NAMES:
        value = getattr(file.options, name)
        if value != getattr(FileOptions(), name) and {name, f"{name}={value}"}.isdisjoint(used_options):
            problem = f"is read as a {file.stated_format} file, to which {name}= does not apply"
            if name == "sheet":
                problem = "is not an Excel file, so it has no sheets"
            others = f"; such a file takes {', '.join(used_options)}" if used_options else ""
            raise LocalError(problem, field=file.name, fix=f"remove {name}={others}")
    return file


def split_options(source: str | Path) -> tuple[str, str]:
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


def name_suffix(path: str | Path) -> str:
    """Return the suffix of a file's name that stands for its format, such as ".jsonl" for `chats.JSONL.gz`."""
    stem, suffix = os.path.splitext(str(path).lower())
    inner_suffix = os.path.splitext(stem)[1]
    is_compressed = suffix in _COMPRESSED_SUFFIXES and inner_suffix in (*TEXT_SUFFIXES, *DATA_SUFFIXES)
    return inner_suffix if is_compressed else suffix


def data_suffix(filename: str) -> str:
    """Return the whole suffix of a data file, such as ".jsonl.gz", or "" if no reader knows it."""
    suffix = name_suffix(filename)
    if suffix not in (*RECORD_SUFFIXES, *DATA_SUFFIXES, ".npz", ".npy", ".zip") or split_options(filename)[1]:
        return ""
    return suffix + filename.lower().rpartition(suffix)[2]


@contextmanager
def reporting_read_errors(
    name: str | Path, errors: tuple[type[Exception], ...], fix: str, problem: str = "cannot be read"
) -> Iterator[None]:
    """Turn a missing file, and the `errors` that a library raises for a damaged one, into LocalError."""
    try:
        yield
    except LocalError:
        raise
    except FileNotFoundError:
        raise LocalError("does not exist", field=str(name), fix="check the path") from None
    except errors as error:
        raise LocalError(f"{problem}: {cause_of(error)}", field=str(name), fix=fix) from None

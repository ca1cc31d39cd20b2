"""Refuses an option after a file's name, as in `chats.jsonl?rows=1`, if the file's reader would ignore it."""

from __future__ import annotations

import re
from pathlib import Path

from ...protocol.errors import LocalError
from .sources import format_suffix
from .suffixes import (
    ARROW_SUFFIXES,
    CSV_SUFFIXES,
    DOCUMENT_SUFFIXES,
    EXCEL_SUFFIXES,
    JSON_SUFFIXES,
    OPTION_NAMES,
    split_sheet,
)

_OPTION = re.compile(rf"[?&]({'|'.join(OPTION_NAMES)})=([^&]*)")
_TABLE_OPTIONS = ("header", "rows", "columns", "locale", "format=table")
_USED_OPTIONS: dict[str, tuple[str, ...]] = {
    **dict.fromkeys(CSV_SUFFIXES, ("separator", "encoding", *_TABLE_OPTIONS)),
    **dict.fromkeys(EXCEL_SUFFIXES, ("sheet", *_TABLE_OPTIONS)),
    **dict.fromkeys(JSON_SUFFIXES, ("encoding", "locale")),
    **dict.fromkeys(DOCUMENT_SUFFIXES, ("encoding", "format=text")),
    **dict.fromkeys((".parquet", *ARROW_SUFFIXES, ".npz", ".npy"), ()),
}


def check_options(source: object) -> None:
    """Raise LocalError if a source is a path with an option that its format does not use."""
    if not isinstance(source, str | Path) or not (query := split_sheet(source)[1]):
        return
    suffix = format_suffix(source)
    if (used_options := _USED_OPTIONS.get(suffix)) is None:  # No reader takes this file, which its caller reports.
        return
    for name, value in _OPTION.findall(query):
        if name not in used_options and f"{name}={value.lower()}" not in used_options:
            problem = "is not an Excel file, so it has no sheets"
            if name != "sheet":
                problem = f"is read as a {suffix} file, to which {name}={value[:60]} does not apply"
            others = f"; such a file takes {', '.join(used_options)}" if used_options else ""
            raise LocalError(problem, field=str(source), fix=f"remove {name}={others}")

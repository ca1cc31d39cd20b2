"""Tells a table from prose by its content, for files whose names say little, such as `sales.txt` and `adult.data`."""

from __future__ import annotations

import re
from collections.abc import Hashable
from contextlib import suppress
from functools import lru_cache

from ...protocol.errors import LocalError
from .data_file import DATA_SUFFIXES, DataFile, file_version
from .decoding import open_text
from .layout.prose import holds_table

_SAMPLE_CHARS = 1 << 18
_SAMPLED_LINES = 200
_JSON_START = re.compile(r'\s*(\[\s*)?\{\s*"')


def format_of(source: DataFile) -> str:
    """Return the suffix that names a file's format. Where the name says little, a table in `sales.txt` gives ".csv"."""
    if (stated_format := source.stated_format) is not None:
        return stated_format
    if source.path.is_file():  # A pipe can be read only once.
        with suppress(OSError, LocalError):  # The file's reader reports it.
            return _detect(source, file_version(source.path)) or source.suffix
    return source.suffix


@lru_cache(maxsize=64)
def _detect(source: DataFile, version: Hashable) -> str | None:
    with open_text(source) as file:
        text = file.read(_SAMPLE_CHARS)
    suffix = source.suffix
    if _JSON_START.match(text):
        return None if suffix == ".txt" else ".jsonl"
    lines = re.findall(r"[^\r\n]*(?:\r\n?|\n|\Z)", text)[: -2 if len(text) == _SAMPLE_CHARS else -1]
    del lines[_SAMPLED_LINES:]
    unquoted_lines = [line.replace('"', "") for line in lines]  # A stray quote would hide the rows below it.
    is_table = "\0" not in text and (suffix in DATA_SUFFIXES or holds_table(lines) or holds_table(unquoted_lines))
    return ".csv" if is_table else None

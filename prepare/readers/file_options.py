"""The options after a file's name, which say how it is read, as in `sales.csv?header=3&rows=4-120&separator=;`."""

from __future__ import annotations

import codecs
import re
import sys
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from ...executor.limits import COLUMNS_MAX
from ...protocol.errors import LocalError

SPACES = " "  # The separator that stands for any run of spaces and tabs.
WIDE_SPACES = "  "  # The separator that stands for a tab or at least two spaces.
_HEADER_ROWS_MAX = 10
_SEPARATOR_NAMES = {"comma": ",", "semicolon": ";", "tab": "\t", "bar": "|", "spaces": SPACES, "aligned": WIDE_SPACES}
_TEXT_ENCODING = re.compile(r"utf-(8|16|32).*|(cp|iso8859|mac|koi8|euc|gb|big5|shift_jis|tis).*|ascii")


@dataclass(frozen=True, slots=True)
class FileOptions:
    """What the user has said about a file. Rows are numbered from 1 as in the file, and columns from 0."""

    sheet: str | None = None
    header: range | None = None  # Empty if the table has no header.
    rows: tuple[range, ...] = ()
    columns: range | None = None
    separator: str = ""
    encoding: str = ""
    locale: str = ""
    format: str = ""  # "table" or "text"
    hidden: str = ""  # "include" or "exclude"

    @property
    def describes_content(self) -> bool:
        """Whether the options say if the file is a table. Its encoding does not."""
        return self != FileOptions(encoding=self.encoding)


def parse_options(query: str, field: str) -> FileOptions:
    """Parse the text after a file's `?`. Raises LocalError."""
    # A sheet may be called "R&D", so there only a known name begins the next option.
    parts = re.split(rf"&(?=(?:{'|'.join(OPTION_NAMES)})=)", query) if query else []
    values = dict[str, Any]()
    for name, _, text in (part.partition("=") for part in parts):
        parse, example = _PARSERS[name]
        try:
            values[name] = parse(text)
        except (ValueError, LookupError):
            is_joined = len(text) > 1 and "&" in text
            fix = f"the options are {', '.join(OPTION_NAMES)}" if is_joined else f"write {example}"
            raise LocalError(f"has the option {name}={text[:60]!r}", field=field, fix=fix) from None
    return FileOptions(**values)


def _match(pattern: str, text: str) -> re.Match[str]:
    if (match := re.fullmatch(pattern, text, re.IGNORECASE | re.ASCII)) is None:
        raise ValueError(text)
    return match


def _rows(text: str) -> range:
    first, dash, last = _match(r"([1-9]\d{0,8})(-?)((?<=-)\d{0,9})?", text).groups()
    if not (rows := range(int(first), int(last or first) + 1 if last or not dash else sys.maxsize)):
        raise ValueError(text)
    return rows


def _header(text: str) -> range:
    rows = range(0) if text.lower() == "none" else _rows(text)
    if len(rows) > _HEADER_ROWS_MAX:
        raise ValueError(text)
    return rows


def _columns(text: str) -> range:
    ends = _match(r"([A-Z]{1,3})(?:-([A-Z]{1,3}))?", text.upper())
    first, last = (
        sum((ord(letter) - ord("A") + 1) * 26**power for power, letter in enumerate(reversed(letters)))
        for letters in (ends[1], ends[2] or ends[1])
    )
    if not first <= last <= COLUMNS_MAX:
        raise ValueError(text)
    return range(first - 1, last)


_PARSERS: dict[str, tuple[Callable[[str], Any], str]] = {
    "sheet": (str, "sheet=NAME"),
    "header": (_header, "header=3, header=3-4 or header=none"),
    "rows": (lambda text: tuple(map(_rows, text.split(","))), "rows=4-120, rows=4- or rows=4-60,62-120"),
    "columns": (_columns, "columns=B-F"),
    "separator": (
        lambda text: _SEPARATOR_NAMES.get(text.lower()) or _match(r'[^\w"\r\n]', text)[0],
        f"one character, or one of {', '.join(_SEPARATOR_NAMES)}",
    ),
    "encoding": (lambda text: _match(_TEXT_ENCODING.pattern, codecs.lookup(text).name)[0], "encoding=cp1250"),
    "locale": (lambda text: _match(r"[a-z]{2,3}([-_][a-z\d]{2,4}){0,2}", text)[0], "locale=de or locale=en_US"),
    "format": (lambda text: _match("table|text", text.lower())[0], "format=table or format=text"),
    "hidden": (lambda text: _match("include|exclude", text.lower())[0], "hidden=include or hidden=exclude"),
}
OPTION_NAMES = tuple(_PARSERS)

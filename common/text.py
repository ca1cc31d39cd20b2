"""Text from strangers on a terminal: no control characters, no markup; one line, unless it is an answer."""

from __future__ import annotations

import codecs
import io
import unicodedata
from collections.abc import Sequence
from datetime import UTC, datetime
from html import escape
from typing import TYPE_CHECKING, TextIO

if TYPE_CHECKING:
    from rich.text import Text

_ASCII = str.maketrans({"█": "#", "…": "...", "×": "x", "·": ".", "→": "->", "─": "-", "≤": "<=", "≥": ">="})
_STACKED_MARKS_MAX = 3
_KEPT = "\n\t\u200c\u200d"  # in answers. The last two join letters, and parts of one emoji.


def plain(text: str) -> str:
    """`text` with everything unprintable replaced: a peer's hint must not move the cursor or colour the screen."""
    return "".join(char if char.isprintable() else "·" for char in text)


def plain_name(text: str) -> str:
    """A name that a peer chose: `plain`, with single spaces, and without stacks of accents that cover other lines."""
    kept = []
    marks = 0
    for char in " ".join(plain(text).split()):
        marks = marks + 1 if unicodedata.category(char) in ("Mn", "Me") else 0
        if marks <= _STACKED_MARKS_MAX:
            kept.append(char)
    return "".join(kept)


def plain_lines(text: str) -> str:
    """The same for a text of several lines: line ends, tabs and joiners stay."""
    return "".join(char if char.isprintable() or char in _KEPT else "·" for char in text)


def unmarked(text: str) -> Text:
    """`plain` text for rich. Not a str: no way of escaping brackets withstands whoever chooses the text."""
    from rich.text import Text

    return Text(plain(text))


def utc_text(unix_s: int) -> str:
    """A point in time, e.g. '2026-01-01 10:00:00 UTC'."""
    return f"{datetime.fromtimestamp(unix_s, UTC):%Y-%m-%d %H:%M:%S} UTC"


def size_text(size: int) -> str:
    """Bytes as people read them, e.g. '300 kB' or '1.5 MB'."""
    return f"{size / 1e6:.1f} MB" if size >= 1e6 else f"{-(-size // 1000)} kB"


def duration_text(seconds: float) -> str:
    """Return a rounded duration, such as '45 s', '29 min' or '3.5 h'."""
    if seconds < 120:
        return f"{max(1, seconds):.0f} s"
    return f"{seconds / 60:.0f} min" if seconds < 7_200 else f"{seconds / 3_600:.1f} h"


def elapsed_text(seconds: float) -> str:
    """Return a measured time, such as '1.25 s' or '1:05:09'."""
    if seconds < 60:
        return f"{seconds:.2f} s"
    minutes, rest = divmod(round(seconds), 60)
    return f"{minutes // 60}:{minutes % 60:02}:{rest:02}"


def aligned(rows: Sequence[tuple[str, ...]]) -> list[str]:
    """Rows of a table with columns of equal width."""
    widths = [max(_width(row[column]) for row in rows) for column in range(len(rows[0]))]
    padded = ((cell + " " * (width - _width(cell)) for cell, width in zip(row, widths, strict=True)) for row in rows)
    return ["  ".join(cells).rstrip() for cells in padded]


def _width(text: str) -> int:
    """In terminal cells: East Asian characters and emoji take two, accents none."""
    return sum(2 if unicodedata.east_asian_width(one) in "WF" else not unicodedata.combining(one) for one in text)


def svg_text(text: str) -> str:
    """`text` for an SVG. XML has no way to write most control characters, and one of them would spoil the file."""
    return escape(plain(text))


def tolerate_encoding(stream: TextIO) -> None:
    """Let a stream that is not UTF-8 write any text: bars and typography as ASCII, the rest as escapes."""
    if isinstance(stream, io.TextIOWrapper) and codecs.lookup(stream.encoding).name != "utf-8":
        codecs.register_error("cyxnode.ascii", _as_ascii)
        stream.reconfigure(errors="cyxnode.ascii")


def _as_ascii(error: UnicodeError) -> tuple[str, int]:
    assert isinstance(error, UnicodeEncodeError), "the stream is only written to"
    text = error.object[error.start : error.end].translate(_ASCII)
    return text.encode("ascii", "backslashreplace").decode(), error.end

"""Formats text for terminals, and removes control characters and markup from untrusted text."""

from __future__ import annotations

import codecs
import io
import re
import unicodedata
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from html import escape
from typing import TYPE_CHECKING, Literal, TextIO

from ..protocol.errors import LocalError

if TYPE_CHECKING:
    from rich.text import Text

_DURATION = re.compile(r"([0-9]{1,9}(?:\.[0-9]{1,9})?) ?(s|m|min|h|d)")
_UNIT_S = {"s": 1, "m": 60, "min": 60, "h": 3_600, "d": 86_400}

_ASCII = str.maketrans({"…": "...", "×": "x", "·": ".", "→": "->", "─": "-", "≤": "<=", "≥": ">="})
_ASCII |= {ord(char): fallback for char, fallback in zip("▁▂▃▄▅▆▇█━≈", "_.:-=+*#-~", strict=True)}
_STACKED_MARKS_MAX = 3
_ALLOWED_CONTROLS = (
    "\n\t\u200c\u200d"  # allowed in multi-line text; the zero-width joiners are part of some scripts and emoji
)
SILENCE_CAUSES = "it may be off, or lack a connection or a relay"
"""What people are told about a node that does not answer. Nothing shows that it is off: a paused node, too, leaves the
juror registry, and one that is cut off lets its registration lapse."""


def plain(text: str) -> str:
    """Replace unprintable characters, so that a peer's text cannot move the cursor or change colours."""
    return "".join(char if char.isprintable() else "·" for char in text)


def plain_name(text: str) -> str:
    """Sanitize a name that a peer chose.

    Beyond `plain`, this collapses whitespace and limits stacked accents, which could cover other lines.
    """
    chars = []
    marks = 0
    for char in " ".join(plain(text).split()):
        marks = marks + 1 if unicodedata.category(char) in ("Mn", "Me") else 0
        if marks <= _STACKED_MARKS_MAX:
            chars.append(char)
    return "".join(chars)


def plain_lines(text: str) -> str:
    """Replace unprintable characters except line breaks, tabs and zero-width joiners."""
    return "".join(char if char.isprintable() or char in _ALLOWED_CONTROLS else "·" for char in text)


def unmarked(text: str) -> Text:
    """Return sanitized text that rich will not parse as markup. Escaping brackets is not safe for hostile text."""
    from rich.text import Text

    return Text(plain(text))


def utc_text(unix_s: int) -> str:
    """Format a Unix time, such as '2026-01-01 10:00:00 UTC'."""
    return f"{datetime.fromtimestamp(unix_s, UTC):%Y-%m-%d %H:%M:%S} UTC"


def clock_text(at_ms: int, now_ms: int) -> str:
    """Format a local time, with its day unless that is today: '21:40', '07:00 tomorrow' or '07:00 on Sat 9 Jan'."""
    moment = datetime.fromtimestamp(at_ms / 1_000)
    days = (moment.date() - datetime.fromtimestamp(now_ms / 1_000).date()).days
    day = {-1: " yesterday", 0: "", 1: " tomorrow"}.get(days, f" on {moment:%a} {moment.day} {moment:%b}")
    return f"{moment:%H:%M}{day}"


def size_text(size: int) -> str:
    """Format a size in bytes, such as '300 kB', '1.5 MB' or '16.06 GB'."""
    if size >= 1e9:
        return f"{size / 1e9:.2f} GB"
    return f"{size / 1e6:.1f} MB" if size >= 1e6 else f"{-(-size // 1000)} kB"


def duration_seconds(value: object) -> float | None:
    """Return the seconds of a timedelta or of a number with a unit, such as '90s' or '1.5h', and otherwise None."""
    if isinstance(value, timedelta):
        return value.total_seconds()
    match = _DURATION.fullmatch(value.strip()) if isinstance(value, str) else None
    return None if match is None else float(match[1]) * _UNIT_S[match[2]]


def bounded_duration(
    value: object, low: float, high: float, *, field: str, unit: Literal["seconds", "minutes"] = "seconds"
) -> float:
    """Parse a duration, or raise LocalError. A bare number, the bounds and the result are in `unit`."""
    seconds = duration_seconds(value)
    with suppress(ValueError):
        number = float(str(value)) if seconds is None else seconds / (60 if unit == "minutes" else 1)
        if low <= number <= high:
            return number
    fix = f"give {low:g} to {high:g} {unit}, as a number or with a unit, such as 30s or 1m"
    raise LocalError(f"{value!r:.60} is not allowed", field=field, fix=fix)


def duration_text(seconds: float) -> str:
    """Return a rounded duration, such as '45 s', '29 min' or '3.5 h'."""
    if seconds < 120:
        return f"{max(1, seconds):.0f} s"
    return f"{seconds / 60:.0f} min" if seconds < 7_200 else f"{seconds / 3_600:.1f} h"


def elapsed_text(seconds: float) -> str:
    """Return a measured time, such as '1.25 s' or '1:05:09'."""
    if seconds < 60:
        return f"{seconds:.2f} s"
    minutes, remaining_s = divmod(round(seconds), 60)
    return f"{minutes // 60}:{minutes % 60:02}:{remaining_s:02}"


def aligned(rows: Sequence[tuple[str, ...]]) -> list[str]:
    """Format rows as the lines of a table with aligned columns."""
    widths = [max(_width(row[column]) for row in rows) for column in range(len(rows[0]))]
    padded = ((cell + " " * (width - _width(cell)) for cell, width in zip(row, widths, strict=True)) for row in rows)
    return ["  ".join(cells).rstrip() for cells in padded]


def _width(text: str) -> int:
    """Return the width in terminal cells: East Asian characters and emoji take two, and accents none."""
    return sum(2 if unicodedata.east_asian_width(char) in "WF" else not unicodedata.combining(char) for char in text)


def svg_text(text: str) -> str:
    """Escape text for an SVG file. Control characters are replaced, because XML cannot represent most of them."""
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

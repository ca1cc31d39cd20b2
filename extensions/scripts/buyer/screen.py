"""Works out which lines a terminal shows for a script's output, in which progress bars overwrite themselves."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from itertools import groupby

CURSOR_UP_MAX = 64  # lines; more than any stack of progress bars
CURSOR_UP = "\x1b[A"
RESET_COLOURS = "\x1b[0m"
_WIDTH_MAX = 1_024  # A real terminal has wrapped by then. This bounds the blanks that one short code can produce.
_STYLE_MAX_CHARS = 256
_CODE = re.compile(r"([\n\r\b]|\x1b\[[0-9;:]*[mKA])")
_RESETS = re.compile(r"\x1b\[0*[;m]")


@dataclass(slots=True)
class _Row:
    """The characters of a line, and the colour codes that apply to each."""

    chars: list[str] = field(default_factory=list)
    styles: list[str] = field(default_factory=list)

    def write(self, column: int, text: str, style: str) -> None:
        gap = max(0, column - len(self.chars))
        self.chars[column : column + len(text)] = " " * gap + text
        self.styles[column : column + len(text)] = [""] * gap + [style] * len(text)

    def erase_from(self, column: int) -> None:
        del self.chars[column:], self.styles[column:]

    def text(self, end: int | None = None) -> str:
        if not any(self.styles):
            return "".join(self.chars[:end])
        runs = groupby(zip(self.chars[:end], self.styles, strict=False), key=lambda cell: cell[1])
        return "".join(style + "".join(char for char, _ in run) + RESET_COLOURS * bool(style) for style, run in runs)


class Screen:
    """A terminal of unlimited size after it has shown `text`, which must have passed an `OutputFilter`."""

    def __init__(self, text: str) -> None:
        self._final_lines = list[str]()  # The cursor cannot go back to these.
        self._rows = [_Row()]
        self._row = 0
        self._column = 0
        self._style = ""
        for part in filter(None, _CODE.split(text)):
            self._apply(part)
        while len(self._rows) > self._row + 1 and not "".join(self._rows[-1].chars).strip():
            self._rows.pop()  # A finished inner bar has cleared this row.

    def lines(self) -> list[str]:
        """Return all lines. The last one is empty if the output ends with a line break."""
        return [*self._final_lines, *(row.text() for row in self._rows)]

    @property
    def line_count(self) -> int:
        return len(self._final_lines) + len(self._rows) - (not self._rows[-1].chars)

    def last_lines(self, count: int, *, restores_cursor: bool) -> str:
        """Return the last lines as text. With `restores_cursor`, later output continues where it would have."""
        if not count:
            return ""
        lines = self.lines()[max(0, self.line_count - count) :]
        text = "\n".join(lines)
        if not restores_cursor:
            return text
        rows_up = min(len(self._rows) - 1 - self._row, len(lines) - 1)
        row = self._rows[-1 - rows_up]
        if rows_up or self._column < len(row.chars):
            text += f"{CURSOR_UP * rows_up}\r{row.text(self._column)}"
        return text + " " * (self._column - len(row.chars)) + self._style

    def _apply(self, part: str) -> None:
        row = self._rows[self._row]
        if part == "\n":
            self._move_down()
        elif part == "\r":
            self._column = 0
        elif part == "\b":
            self._column = max(0, self._column - 1)
        elif not part.startswith("\x1b"):
            row.write(self._column, part, self._style)
            self._column += len(part)
        elif part in ("\x1b[m", RESET_COLOURS):
            self._style = ""
        elif part.endswith("m"):
            is_new = _RESETS.match(part) or len(self._style) > _STYLE_MAX_CHARS
            self._style = part if is_new else self._style + part
        elif part in ("\x1b[K", "\x1b[0K"):
            row.erase_from(self._column)
        else:
            self._column = min(self._column, _WIDTH_MAX)
            if part == CURSOR_UP:
                self._row = max(0, self._row - 1)
            elif part == "\x1b[2K":
                row.erase_from(0)
            else:
                row.write(0, " " * min(self._column + 1, len(row.chars)), "")

    def _move_down(self) -> None:
        self._row += 1
        self._column = 0
        if self._row == len(self._rows):
            self._rows.append(_Row())
        if self._row > CURSOR_UP_MAX:
            self._final_lines.append(self._rows.pop(0).text())
            self._row -= 1

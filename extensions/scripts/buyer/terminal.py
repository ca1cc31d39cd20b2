"""Makes a script's output harmless for a terminal or a page. Its worker may be hostile.

Progress bars need a few control codes, so these pass: line breaks, tabs, backspace, colours, erasing within a line,
and moving the cursor up over lines that the script itself has written. All other codes are dropped, since they can
change the window's title or the clipboard, overwrite our own lines, or make the terminal type a reply.
"""

from __future__ import annotations

import codecs
import re

from .screen import CURSOR_UP, CURSOR_UP_MAX, RESET_COLOURS, Screen

_CSI = r"\x1b\[[0-?]{0,64}[ -/]{0,8}"
_STRING = r"\x1b[\]PX^_][^\x07\x1b\n\x9c]{0,4096}"  # such as OSC; one that is never closed hides one line at most
_ESCAPE = r"\x1b[ -/]{0,8}"
_CONTROL = r"[\x00-\x07\x0b\x0c\x0e-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]"
_CODE = re.compile(  # The lookahead rejects an ordinary character in one step.
    rf"(?={_CONTROL})(?:(?P<unfinished>(?:{_CSI}|{_STRING}|{_ESCAPE})\Z)|{_CSI}[@-~]|{_STRING}|{_ESCAPE}[0-~]|.)"
)
_PLAIN_ASCII = b"\b\t\n\r" + bytes(range(0x20, 0x7F))
_COLOUR = re.compile(r"\x1b\[[0-9;:]*m")
_ERASE_LINE = re.compile(r"\x1b\[[012]?K")
_CURSOR_UP = re.compile(r"\x1b\[([0-9]{0,4})A")


class OutputFilter:
    """Decodes a log piece by piece. The text is the same wherever the pieces end, also within a code or a character."""

    def __init__(self) -> None:
        self._decoder = codecs.getincrementaldecoder("utf-8")(errors="replace")
        self._unfinished_code = ""
        self._own_lines = 0  # the script's lines above the cursor
        self._counted_chars = 0  # of the text that is being passed, whose lines are among those
        self._has_colours = False
        self._is_line_open = False

    def feed(self, data: bytes) -> str:
        """Return the text that the next piece adds."""
        text = self._unfinished_code + self._decoder.decode(data)
        self._unfinished_code = ""
        return self._pass(text)

    def show_instead(self, text: str) -> str:
        """Return `text`, which the terminal gets in place of all text so far. A begun character or code continues."""
        self.interrupt()
        return self._pass(text)

    def interrupt(self) -> str:
        """Return what a terminal needs before a line of our own, which the script then cannot move back to."""
        text = RESET_COLOURS * self._has_colours + "\n" * self._is_line_open
        self._own_lines = 0
        self._has_colours = False
        self._is_line_open = False
        return text

    def _pass(self, text: str) -> str:
        self._counted_chars = 0
        has_codes = not text.isascii() or text.encode().translate(None, _PLAIN_ASCII)  # far faster than the search
        passed_text = _CODE.sub(self._replace, text) if has_codes else text
        self._count_lines(text, len(text))
        if visible_text := _COLOUR.sub("", passed_text):
            self._is_line_open = not visible_text.endswith("\n")
        return passed_text

    def _count_lines(self, text: str, end: int) -> None:
        self._own_lines = min(self._own_lines + text.count("\n", self._counted_chars, end), CURSOR_UP_MAX)
        self._counted_chars = end

    def _replace(self, match: re.Match[str]) -> str:
        code = match[0]
        if match["unfinished"]:
            self._unfinished_code = code
        elif _COLOUR.fullmatch(code):
            self._has_colours = True
            return code
        elif _ERASE_LINE.fullmatch(code):
            return code
        elif cursor_up := _CURSOR_UP.fullmatch(code):
            self._count_lines(match.string, match.start())
            lines = min(int(cursor_up[1] or 1) or 1, self._own_lines)
            self._own_lines -= lines
            return CURSOR_UP * lines
        return ""


def page_text(data: bytes) -> str:
    """Return a log as plain lines for a page: without colours, and with only the last state of each progress bar."""
    return "\n".join(Screen(_COLOUR.sub("", OutputFilter().feed(data))).lines())

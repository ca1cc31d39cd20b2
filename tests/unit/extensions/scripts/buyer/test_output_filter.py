"""What reaches a terminal or a page of a script's output."""

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cyxnode.extensions.scripts.buyer.terminal import OutputFilter, page_text

NESTED_BARS = b"\router 0%\n\rinner 0%\x1b[A\n\rinner 100%\x1b[A\router 100%\n"
FRAGMENTS = [
    b"\x1b", b"[", b"]", b"P", b"\\", b"\x07", b"\n", b"\r", b"3", b";", b"m", b"A", b"J", b"K", b"?", b" ", b"a",
    "é".encode(), "\x9b".encode(), "\x9c".encode(), b"\xc2", b"\x9b", b"\x00",
]  # fmt: skip


@pytest.mark.parametrize(
    "data", [b"\x1b[1;31mred\x1b[0m\ttext\r\n", b"50%\r\x1b[K100%\b\b", NESTED_BARS, "█é".encode()]
)
def test_colours_and_progress_bars_pass(data):
    assert OutputFilter().feed(data) == data.decode()


@pytest.mark.parametrize(
    "code",
    [
        "\x1b]0;title\x07", "\x1b]52;c;Y29weQ==\x1b\\", "\x1bP$q\x1b\\", "\x1b[6n", "\x1b[2J", "\x1b[H", "\x1bc",
        "\x1b[?1049h", "\x1b[>4;2m", "\x1b(0", "\x9b", "\x07", "\x0e", "\u202e", "\x1b[5A",
    ],
)  # fmt: skip
def test_other_codes_are_dropped(code):
    assert OutputFilter().feed(f"before{code}after".encode()) == "beforeafter"


def test_a_string_that_is_never_closed_hides_one_line():
    assert OutputFilter().feed(b"\x1b]0;title\nnext line") == "\nnext line"


def test_the_cursor_cannot_reach_our_own_lines():
    output_filter = OutputFilter()
    assert output_filter.feed(b"1\n2\n\x1b[9A\x1b[A\x1b[31m3") == "1\n2\n\x1b[A\x1b[A\x1b[31m3"
    assert output_filter.feed(b"\n4") == "\n4"
    assert output_filter.interrupt() == "\x1b[0m\n"
    assert output_filter.feed(b"\x1b[A5") == "5"


@given(st.lists(st.sampled_from(FRAGMENTS), max_size=30).map(b"".join))
def test_the_text_is_harmless_and_the_same_however_it_is_split(data):
    text = OutputFilter().feed(data)
    output_filter = OutputFilter()
    assert "".join(output_filter.feed(bytes([byte])) for byte in data) == text
    assert re.sub(r"\x1b\[(?:[0-9;:]*m|[012]?K|A)|[\r\n]", "", text).isprintable()


def test_a_page_gets_the_last_state_of_each_bar_without_codes():
    assert page_text(b"\x1b[32mstart\x1b[0m\r\n" + NESTED_BARS) == "start\nouter 100%\ninner 100%"

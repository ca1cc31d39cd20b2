"""What a peer writes must not reach the terminal as anything but text."""

from __future__ import annotations

import io

import pytest
from rich.console import Console

from cyxnode.common.text import plain, unmarked


def test_control_characters_and_line_breaks_are_replaced() -> None:
    assert plain("a\x1b[2Jb\r\nc\x07\u202ed") == "a·[2Jb··c··d"


@pytest.mark.parametrize("text", ["[red]x[/] [link=y]", "\\[/x]", "[/]", "\\\\[b", "ends in a \\"])
def test_markup_is_printed_as_it_is(text: str) -> None:
    out = io.StringIO()
    console = Console(file=out, force_terminal=True, color_system="truecolor", width=60, highlight=False)
    console.print(unmarked(text))
    assert out.getvalue() == f"{text}\n"

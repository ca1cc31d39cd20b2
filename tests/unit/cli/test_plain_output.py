"""Output that must stay readable whatever it contains, and wherever it goes."""

from __future__ import annotations

import io
import sys
from xml.dom import minidom

import pytest

from cyxnode.cli.submit.picture import draw
from cyxnode.client.text import bar_character
from cyxnode.client.training.chart import panels, svg
from cyxnode.executor.program.outline import Layer

HOSTILE = "a\x00\x1b[2J\ud800\uffff<b>"


def test_no_control_character_reaches_an_svg() -> None:
    layer = Layer(name=HOSTILE, operations=(HOSTILE,), shape=(1,), trained=0, cost=1, sources=())
    for picture in (draw([layer], HOSTILE), svg(panels([{"step": 1, HOSTILE: 2.0}]))):
        texts = [
            one.firstChild.data for one in minidom.parseString(picture).getElementsByTagName("text") if one.firstChild
        ]
        assert "a··[2J··<b>" in texts


@pytest.mark.parametrize(("encoding", "expected"), [("utf-8", "█"), ("latin-1", "#"), ("ascii", "#")])
def test_bars_suit_the_terminal(monkeypatch: pytest.MonkeyPatch, encoding: str, expected: str) -> None:
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(io.BytesIO(), encoding))
    assert bar_character() == expected

"""Output that must stay readable whatever it contains, and wherever it goes."""

from __future__ import annotations

import io
from xml.dom import minidom

import pytest

from cyxnode.cli.submit.picture import draw
from cyxnode.client.training.chart import panels, svg
from cyxnode.common.text import tolerate_encoding
from cyxnode.executor.program.outline import Layer

HOSTILE = "a\x00\x1b[2J\ud800\uffff<b>"


def test_no_control_character_reaches_an_svg() -> None:
    layer = Layer(name=HOSTILE, operations=(HOSTILE,), shape=(1,), trained=0, cost=1, sources=())
    for picture in (draw([layer], HOSTILE), svg(panels([{"step": 1, HOSTILE: 2.0}]))):
        texts = [
            one.firstChild.data for one in minidom.parseString(picture).getElementsByTagName("text") if one.firstChild
        ]
        assert "a··[2J··<b>" in texts


@pytest.mark.parametrize(
    ("encoding", "expected"), [("utf-8", "██ é… 梨"), ("latin-1", "## é... \\u68a8"), ("ascii", "## \\xe9... \\u68a8")]
)
def test_any_text_can_be_printed_on_any_terminal(encoding: str, expected: str) -> None:
    stream = io.TextIOWrapper(io.BytesIO(), encoding, write_through=True)
    tolerate_encoding(stream)
    stream.write("██ é… 梨")
    assert stream.buffer.getvalue().decode(encoding) == expected


@pytest.mark.parametrize("name", ["stdout", "stderr"])
def test_a_command_prints_bars_as_ascii_to_a_windows_pipe(command, monkeypatch, name: str) -> None:
    stream = io.TextIOWrapper(io.BytesIO(), "cp1252", errors="backslashreplace", write_through=True)
    with monkeypatch.context() as patch:
        patch.setattr(f"sys.{name}", stream)
        command("--version")
    stream.write("▁▄█ ≈")
    assert stream.buffer.getvalue().endswith(b"_-# ~")

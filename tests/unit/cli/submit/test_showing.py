"""`submit train --show` and `--diagram`: what was captured, as a table, as JSON and as a picture."""

from __future__ import annotations

import json
from pathlib import Path
from xml.etree import ElementTree

import pytest

from support.harness.command_line import Command, refused

pytestmark = pytest.mark.slow
JOB = """
from torch import nn
model = nn.Sequential(nn.Flatten(), nn.Linear(64, 8), nn.ReLU(), nn.Linear(8, 10))
data = "digits"
"""


def test_a_module_is_shown_layer_by_layer(command: Command, tmp_path: Path) -> None:
    (tmp_path / "job<1>.py").write_text(JOB)
    job = str(tmp_path / "job<1>.py")
    picture = tmp_path / "job.svg"
    result = command("submit", "train", job, "--show", "--diagram", str(picture))
    assert result.code == 0
    assert "linear, relu" in result.out and "610 trainable parameters" in result.out
    drawn = ElementTree.fromstring(picture.read_text())
    texts = [text.text for text in drawn.iter("{http://www.w3.org/2000/svg}text")]
    assert texts[0] == "job<1>.py" and "32 × 8" in texts and "520 trainable" in texts
    layers = json.loads(command("submit", "train", job, "--show", "--json").out)
    assert [layer["name"] for layer in layers] == ["(input)", "1", "3", "(loss)"]
    refused(command("submit", "train", job, "--diagram", str(tmp_path / "none" / "a.svg")), "picture", "No such file")

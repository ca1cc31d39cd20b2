"""Plain text as examples: windows of bytes, shifted by one."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from cyxnode.executor.data.tokens import END
from cyxnode.prepare.readers.byte_windows import WINDOW
from cyxnode.prepare.readers.load import load
from cyxnode.protocol.errors import LocalError

TEXT = Path(__file__).parents[4] / "examples" / "tiny_lm.txt"


def test_windows_cover_the_text_and_targets_are_one_token_later() -> None:
    columns = load(TEXT)
    text = np.array([*TEXT.read_bytes(), END])
    windows = np.lib.stride_tricks.sliding_window_view(text, WINDOW + 1)
    covered_positions: set[int] = set()
    for x, y in zip(columns["x"], columns["y"], strict=True):
        (starts,) = np.nonzero((windows == [*x, y[-1]]).all(axis=1))
        assert np.array_equal(y[:-1], x[1:])
        covered_positions.update(range(starts[0], starts[0] + WINDOW + 1))
    assert covered_positions == set(range(len(text)))


def test_the_window_is_configurable_and_a_bom_is_stripped(tmp_path: Path) -> None:
    path = tmp_path / "short.txt"
    path.write_text("Größe zählt nicht.")
    columns = load(path, window=8)
    assert columns["x"].shape[1:] == (8,)
    assert bytes(columns["x"][0].astype(np.uint8)) == "Größe ".encode()
    assert columns["y"].max() == END
    for encoding in ("utf-8-sig", "utf-16"):
        path.write_text("Größe zählt nicht.", encoding=encoding)
        assert load(path, window=8) == columns


@pytest.mark.parametrize("content", [b"too short", b"", b"\x89PNG\r\n\x1a\n" + bytes(range(256)), None])
def test_a_missing_or_invalid_text_file_is_refused(tmp_path: Path, content: bytes | None) -> None:
    path = tmp_path / "bad.txt"
    if content is not None:
        path.write_bytes(content)
    with pytest.raises(LocalError) as caught:
        load(path)
    assert (caught.value.field, bool(caught.value.fix)) == (str(path), True)


@pytest.mark.slow
def test_a_text_that_would_become_too_large_is_refused_unread(tmp_path: Path) -> None:
    path = tmp_path / "large.txt"
    path.write_bytes(b"")
    with path.open("r+b") as file:
        file.truncate(1 << 33)
    with pytest.raises(LocalError, match="too large"):
        load(path)

"""Converts a plain text into examples for predicting the next byte.

Inputs are windows over the text's bytes and a final end token, and targets are the same windows shifted by one. Windows
overlap, so that the model sees each byte at several positions. A random split would therefore measure memorization,
so the text's end is held out.
"""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np

from ...executor.data.columns import Columns
from ...executor.data.tokens import END
from ...executor.limits import PIECE_MAX_BYTES, TEXT_MAX_BYTES
from ...protocol.errors import LocalError
from .data_file import DataFile
from .decoding import open_text

WINDOW = 64  # tokens of one example
_OVERLAP = 8  # windows begin every window / _OVERLAP tokens


def text_pieces(source: DataFile, window: int = WINDOW) -> Iterator[Columns]:
    """Yield `x` and `y` as int64 arrays of shape (count, window)."""
    with open_text(source) as file:
        text = file.read(TEXT_MAX_BYTES + 1)
    data = text.encode()
    if len(data) > TEXT_MAX_BYTES:
        raise LocalError("is too large", field=source.name, fix=f"at most {TEXT_MAX_BYTES >> 10} KiB of text")
    if len(data) < max(1, window):
        raise LocalError(
            f"has {len(data)} bytes", field=source.name, fix=f"at least {window} are needed for one example"
        )
    tokens = np.append(np.frombuffer(data, np.uint8), np.int16(END))
    views = np.lib.stride_tricks.sliding_window_view(tokens, window + 1)
    last = len(views) - 1
    starts = np.unique(np.append(np.arange(0, last, max(1, window // _OVERLAP)), last))
    rows = max(1, PIECE_MAX_BYTES // (16 * window))
    for first in range(0, len(starts), rows):
        windows = views[starts[first : first + rows]].astype(np.int64)
        yield Columns({"x": windows[:, :-1], "y": windows[:, 1:]}, source.name, as_tuple=True)


def are_text_windows(columns: Columns) -> bool:
    """Return whether these are the examples of `text_pieces`, in their order. They may come from a stored dataset."""
    if columns.keys() != {"x", "y"} or columns["x"].shape[1:] != (WINDOW,) or columns["y"].shape != columns["x"].shape:
        return False
    first, second = columns["x"][0], columns["x"][min(1, columns.rows - 1)]
    stride = WINDOW // _OVERLAP
    overlaps = columns.rows < 3 or np.array_equal(first[stride:], second[:-stride])
    return bool(overlaps and np.array_equal(first[1:], columns["y"][0, :-1]) and columns["y"][-1, -1] == END)


def split_text(windows: Columns, fraction: float) -> tuple[Columns, Columns | None]:
    """Hold out the end of a text, and drop the windows that span both parts. Raises LocalError if it is too short."""
    border = windows.rows - max(1, int(windows.rows * fraction))
    # The last window ends with the text, so it may begin less than a stride after the one before it.
    train_count = border - _OVERLAP + (border < windows.rows - 1)
    if train_count < 1:
        raise windows.refusal("is too short to hold out its end", "give more text, or validation=0")
    return windows.take(slice(train_count)), windows.take(slice(border, None))

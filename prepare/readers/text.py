"""Decodes text files, and converts a plain text into next-byte prediction examples.

Files may be compressed, and in UTF-8, in UTF-16 with a byte order mark, or in a Windows code page.

Inputs are windows over the text's bytes and a final end token, and targets are the same windows shifted by one. Windows
overlap, so that the model sees each byte at several positions. A random split would therefore measure memorization,
so the text's end is held out.
"""

from __future__ import annotations

import codecs
import io
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TextIO

import numpy as np

from ...executor.data.columns import Columns
from ...executor.data.tokens import END
from ...executor.limits import PIECE_MAX_BYTES, TEXT_MAX_BYTES
from ...protocol.errors import LocalError, LocatedError
from .code_pages import code_page_of
from .compression import open_decompressed
from .layout_options import options_of
from .suffixes import TEXT_SUFFIXES, VAGUE_SUFFIXES, file_of, name_suffix

WINDOW = 64  # tokens of one example
_OVERLAP = 8  # windows begin every window / _OVERLAP tokens
_BOM_ENCODINGS = {codecs.BOM_UTF8: "utf-8-sig", codecs.BOM_UTF16_LE: "utf-16", codecs.BOM_UTF16_BE: "utf-16"}


def text_pieces(path: Path, window: int = WINDOW) -> Iterator[Columns]:
    """Yield `x` and `y` as int64 arrays of shape (count, window)."""
    too_large = LocalError("is too large", field=str(path), fix=f"at most {TEXT_MAX_BYTES >> 10} KiB of text")
    # Guessing the encoding reads the whole file. UTF-16 takes up to twice the bytes of UTF-8, and a byte order mark.
    if file_of(path).is_file() and file_of(path).stat().st_size > 2 * (TEXT_MAX_BYTES + 1):
        raise too_large
    with open_text(path) as file:
        text = file.read(TEXT_MAX_BYTES + 1)
    data = text.encode()
    if len(data) > TEXT_MAX_BYTES:
        raise too_large
    if len(data) < max(1, window):
        raise LocalError(f"has {len(data)} bytes", field=str(path), fix=f"at least {window} are needed for one example")
    tokens = np.append(np.frombuffer(data, np.uint8), np.int16(END))
    views = np.lib.stride_tricks.sliding_window_view(tokens, window + 1)
    last = len(views) - 1
    starts = np.unique(np.append(np.arange(0, last, max(1, window // _OVERLAP)), last))
    rows = max(1, PIECE_MAX_BYTES // (16 * window))
    for first in range(0, len(starts), rows):
        windows = views[starts[first : first + rows]].astype(np.int64)
        yield Columns({"x": windows[:, :-1], "y": windows[:, 1:]}, str(path), as_tuple=True)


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


@contextmanager
def open_text(path: Path) -> Iterator[TextIO]:
    """Open a text file without translating line endings. Read errors become a LocalError that names the file."""
    chosen_encoding = options_of(path).encoding
    try:
        with open_decompressed(file_of(path)) as binary:
            head = binary.peek(3)
            encoding = next((name for mark, name in _BOM_ENCODINGS.items() if head.startswith(mark)), chosen_encoding)
            if not encoding:
                encoding = code_page.encoding if (code_page := code_page_of(file_of(path))) else "utf-8"
            with io.TextIOWrapper(binary, encoding=encoding, newline="") as file:
                yield file
    except FileNotFoundError:
        raise LocalError("does not exist", field=str(path), fix="check the path") from None
    except UnicodeError as error:
        if chosen_encoding or not isinstance(error, UnicodeDecodeError):
            fix = "give its encoding, or leave that option out"
            raise LocalError(f"is not in {chosen_encoding}", field=str(path), fix=fix) from None
        raise _undecodable(path, error) from None
    except OSError as error:
        raise LocalError(f"cannot be read: {error.strerror}", field=str(path), fix="check the path") from None


def encoding_notes(path: Path) -> tuple[str, ...]:
    """Return a note if `open_text` has to guess the file's encoding."""
    is_guessed = name_suffix(path) in (*TEXT_SUFFIXES, *VAGUE_SUFFIXES) and not options_of(path).encoding
    code_page = code_page_of(file_of(path)) if is_guessed else None
    return (code_page.note,) if code_page else ()


def _undecodable(path: Path, error: UnicodeDecodeError) -> LocalError:
    """Return the error for a file that cannot be decoded, with the first bad line if it is UTF-8."""
    if error.encoding != "utf-8":
        return LocalError(f"is damaged: {error.reason}", field=str(path), fix="save it as UTF-8")
    with open_decompressed(file_of(path)) as file:
        for number, line in enumerate(file, 1):
            try:
                line.decode()
            except UnicodeDecodeError:
                return LocatedError(f"line {number}", " is not in UTF-8", field=str(path), fix="save the file as UTF-8")
    return LocalError("is not in UTF-8", field=str(path), fix="save the file as UTF-8")

"""Opens a text file as a stream of text, whatever its compression and encoding."""

from __future__ import annotations

import io
import re
from collections.abc import Iterator
from contextlib import contextmanager
from functools import lru_cache
from pathlib import Path
from typing import TextIO

from ...protocol.errors import LocalError, LocatedError
from .compression import open_decompressed
from .data_file import TEXT_SUFFIXES, VAGUE_SUFFIXES, DataFile

_UNICODE = ("utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32")
_CODE_PAGES = (
    *("cp1250", "cp1251", "cp1252", "cp1253", "cp1254", "cp1255", "cp1256", "cp1257"),
    *("cp874", "cp932", "gb18030", "cp949", "big5hkscs"),
)
_WESTERN = "cp1252"  # It counts twice, since most files are in it, and a few names fit other code pages about as well.
_CHUNK_BYTES = 1 << 20
_SEPARATORS = re.compile(rb"[\r\n\t,;]")
_LETTERS = re.compile(rb"[\xc0-\xff]|[\x80-\xff]{3}")
_NON_ASCII_WORD = re.compile(r"\w{0,12}[^\x00-\x7f]\w{0,12}")


@contextmanager
def open_text(source: DataFile) -> Iterator[TextIO]:
    """Open a text file without translating line endings. Read errors become a LocalError that names the file."""
    try:
        encoding = source.options.encoding or _detected(source)[0]
        encoding = "utf-8-sig" if encoding == "utf-8" else encoding
        with open_decompressed(source.path) as binary, io.TextIOWrapper(binary, encoding, newline="") as file:
            yield file
    except FileNotFoundError:
        raise LocalError("does not exist", field=source.name, fix="check the path") from None
    except UnicodeError:
        raise _undecodable(source, encoding) from None
    except OSError as error:
        raise LocalError(f"cannot be read: {error.strerror}", field=source.name, fix="check the path") from None


def encoding_notes(source: DataFile) -> tuple[str, ...]:
    """Return a note if a text file is read in a code page that its user has not named, with words to check it by."""
    if source.options.encoding or source.suffix not in (*TEXT_SUFFIXES, *VAGUE_SUFFIXES):
        return ()
    encoding, words = _detected(source)
    if encoding in _UNICODE:
        return ()
    fix = "if that is wrong, name its encoding after its name, as in ?encoding=cp1252"
    return (f"the file is not in UTF-8, and is read as {encoding}, which gives {', '.join(map(repr, words))}; {fix}",)


def _detected(source: DataFile) -> tuple[str, tuple[str, ...]]:
    """Return a file's encoding and some of its words. A pipe can be read only once, so it must be in UTF-8."""
    if not source.path.is_file():
        return "utf-8", ()
    status = source.path.stat()
    return _detect(source.path.absolute(), (status.st_size, status.st_ctime_ns))


@lru_cache(maxsize=64)
def _detect(path: Path, version: tuple[int, int]) -> tuple[str, tuple[str, ...]]:
    if (sample := _sample(path)) is None:
        return "utf-8", ()
    from chardet import detect_all

    # A lone sign such as £ is a letter in other code pages, so it would only mislead.
    words = sample if b"\0" in sample else b" ".join(filter(_LETTERS.search, sample.split(b"\n")))
    guesses = detect_all(
        words,
        ignore_threshold=True,
        include_encodings=[*_UNICODE, *_CODE_PAGES],
        empty_input_encoding=_WESTERN,
        compat_names=False,
    )
    best = max(guesses, key=lambda guess: guess["confidence"] * (2 if guess["encoding"] == _WESTERN else 1))
    encoding = best["encoding"] or "utf-8"
    return encoding, tuple(dict.fromkeys(_NON_ASCII_WORD.findall(sample.decode(encoding, "replace"))))[:4]


def _sample(path: Path) -> bytes | None:
    """Return the first distinct cells or lines beyond ASCII, which may stand at a file's end, or None for UTF-8.

    A file that begins as UTF-8 stays so, or one damaged byte would turn each `ö` of the others into `Ã¶`.
    """
    with open_decompressed(path) as file:
        while chunk := file.read(_CHUNK_BYTES) + file.readline(_CHUNK_BYTES):
            if b"\0" in chunk:  # UTF-16 cannot be split at single bytes.
                return chunk
            if not chunk.isascii():
                first_line = next(line for line in chunk.splitlines() if not line.isascii())
                if first_line.decode(errors="ignore").encode() == first_line:
                    break
                return b"\n".join(cell for cell in dict.fromkeys(_SEPARATORS.split(chunk)) if not cell.isascii())
    return None


def _undecodable(source: DataFile, encoding: str) -> LocalError:
    """Return the error for a file that cannot be decoded, with the first bad line if it can be read again."""
    problem = f"is not in {encoding.removesuffix('-sig').upper()}"
    fix = "save the file as UTF-8, or name its encoding after its name, as in ?encoding=cp1252"
    if source.path.is_file() and not encoding.startswith(("utf-16", "utf-32")):
        with open_decompressed(source.path) as file:
            for number, line in enumerate(file, 1):
                try:
                    line.decode(encoding)
                except UnicodeDecodeError:
                    return LocatedError(f"line {number}", f" {problem}", field=source.name, fix=fix)
    return LocalError(problem, field=source.name, fix=fix)

"""Opens a text file as a stream of text, whatever its compression and encoding."""

from __future__ import annotations

import codecs
import io
import re
from collections.abc import Iterator
from contextlib import contextmanager
from functools import lru_cache
from itertools import chain
from pathlib import Path
from typing import Any, TextIO

from ...protocol.errors import LocalError, LocatedError
from .compression import open_decompressed
from .data_file import DataFile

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
    encoding = source.options.encoding or "utf-8"
    stream = None
    try:
        with open_decompressed(source.path) as binary:
            if not source.options.encoding and source.path.is_file():  # A pipe must be in UTF-8.
                stream = _Utf8Stream(binary, encoding_notes(source))
            content = binary if stream is None else io.BufferedReader(stream, _CHUNK_BYTES)
            with io.TextIOWrapper(content, "utf-8-sig" if encoding == "utf-8" else encoding, newline="") as file:
                yield file
    except FileNotFoundError:
        raise LocalError("does not exist", field=source.name, fix="check the path") from None
    except UnicodeError:
        raise _undecodable(source, encoding if stream is None else stream.encoding) from None
    except OSError as error:
        raise LocalError(f"cannot be read: {error.strerror}", field=source.name, fix="check the path") from None


def encoding_notes(source: DataFile) -> list[str]:
    """Return a list that gets a note as soon as `open_text` meets a code page that the file's user has not named."""
    if source.options.encoding or not source.path.is_file():
        return []
    status = source.path.stat()
    return _notes_of(source.path.absolute(), (status.st_size, status.st_mtime_ns, status.st_ctime_ns))


@lru_cache(maxsize=64)
def _notes_of(path: Path, version: tuple[int, ...]) -> list[str]:
    return []


class _Utf8Stream(io.RawIOBase):
    """Gives a file as UTF-8. ASCII is the same in all code pages, so the first other chunk can decide as it passes."""

    def __init__(self, file: io.BufferedReader[Any], notes: list[str]) -> None:
        self.encoding = "utf-8"
        self._chunks = filter(None, self._utf8_chunks(file, notes))
        self._chunk = io.BytesIO()

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        if count := self._chunk.readinto(buffer):
            return count
        self._chunk = io.BytesIO(next(self._chunks, b""))
        return self._chunk.readinto(buffer)

    def _utf8_chunks(self, file: io.BufferedReader[Any], notes: list[str]) -> Iterator[bytes]:
        chunks = iter(lambda: file.read(_CHUNK_BYTES) + file.readline(_CHUNK_BYTES), b"")
        while (chunk := next(chunks, b"")) and chunk.isascii() and b"\0" not in chunk:
            yield chunk
        if chunk and (sample := _sample(chunk)):
            self.encoding, words = _detect(sample)
            if self.encoding not in _UNICODE:
                reading = f"is read as {self.encoding}, which gives {', '.join(map(repr, words))}"
                fix = "if that is wrong, name its encoding after its name, as in ?encoding=cp1252"
                notes[:] = [f"the file is not in UTF-8, and {reading}; {fix}"]
        rest = chain([chunk], chunks)
        yield from rest if self.encoding == "utf-8" else map(str.encode, codecs.iterdecode(rest, self.encoding))


@lru_cache(maxsize=4)
def _detect(sample: bytes) -> tuple[str, tuple[str, ...]]:
    """Return a sample's encoding, and some words to check it by."""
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


def _sample(chunk: bytes) -> bytes | None:
    """Return the distinct cells or lines beyond ASCII of the first chunk that has any, or None for UTF-8.

    A file that begins as UTF-8 stays so, or one damaged byte would turn each `ö` of the others into `Ã¶`.
    """
    if b"\0" in chunk:  # UTF-16 cannot be split at single bytes.
        return chunk
    first_line = next(line for line in chunk.splitlines() if not line.isascii())
    if first_line.decode(errors="ignore").encode() == first_line:
        return None
    return b"\n".join(cell for cell in dict.fromkeys(_SEPARATORS.split(chunk)) if not cell.isascii())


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

"""Opens a text file as a stream of text, whatever its compression and encoding.

One call of chardet names the encoding, from the first lines that are not ASCII. Signs such as £ without any letter
count as Windows-1252, because those bytes are letters in other code pages.
"""

from __future__ import annotations

import codecs
import io
import re
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import chain, islice
from typing import Any, TextIO

from ...protocol.errors import LocalError, LocatedError
from .compression import open_decompressed
from .data_file import DataFile

_UNICODE = ("utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32")
_CODE_PAGES = (
    *("cp1250", "cp1251", "cp1252", "cp1253", "cp1254", "cp1255", "cp1256", "cp1257"),
    *("cp874", "cp932", "gb18030", "cp949", "big5hkscs"),
)
_CHUNK_BYTES = 1 << 20
# A sign such as £ is a letter in other code pages, so signs alone are no evidence. NUL shows UTF-16.
_LETTERS = re.compile(rb"[\0\xc0-\xff]|[\x80-\xff]{3}")
_NON_ASCII_WORD = re.compile(r"\w{0,12}[^\x00-\x7f]\w{0,12}")


@contextmanager
def open_text(source: DataFile) -> Iterator[TextIO]:
    """Open a text file without translating line endings. Read errors become a LocalError that names the file."""
    encoding = source.options.encoding or "utf-8"
    stream = None
    try:
        with open_decompressed(source.path) as binary:
            if not source.options.encoding and source.path.is_file():  # A pipe must be in UTF-8.
                stream = _Utf8Stream(binary, source.encoding_notes)
            content = binary if stream is None else io.BufferedReader(stream, _CHUNK_BYTES)
            with io.TextIOWrapper(content, "utf-8-sig" if encoding == "utf-8" else encoding, newline="") as file:
                yield file
    except FileNotFoundError:
        raise LocalError("does not exist", field=source.name, fix="check the path") from None
    except UnicodeError:
        raise _undecodable(source, encoding if stream is None else stream.encoding) from None
    except OSError as error:
        raise LocalError(f"cannot be read: {error.strerror}", field=source.name, fix="check the path") from None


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
        self.encoding = _detect(chunk) if chunk else "utf-8"
        if self.encoding not in _UNICODE:
            if _begins_as_utf8(chunk):  # One damaged byte would turn each `ö` of the file into `Ã¶`.
                self.encoding = "utf-8"
            else:
                notes[:] = [_code_page_note(chunk, self.encoding)]
        rest = chain([chunk], chunks)
        yield from rest if self.encoding == "utf-8" else map(str.encode, codecs.iterdecode(rest, self.encoding))


def _detect(chunk: bytes) -> str:
    from chardet import detect

    # chardet tells code pages apart by the first 16 KB that it gets. UTF-16 cannot be split at single bytes.
    lines = (line for line in chunk.splitlines(keepends=True) if not line.isascii())
    sample = chunk if b"\0" in chunk else b"".join(lines)
    guess = detect(
        sample if _LETTERS.search(sample) else b"",
        max_bytes=len(chunk),
        include_encodings=[*_UNICODE, *_CODE_PAGES],
        empty_input_encoding="cp1252",
        compat_names=False,
    )
    return guess["encoding"] or "utf-8"  # It names none for binary data.


def _begins_as_utf8(chunk: bytes) -> bool:
    first_line = next((line for line in chunk.splitlines() if not line.isascii()), b"")
    return first_line.decode(errors="ignore").encode() == first_line


def _code_page_note(chunk: bytes, encoding: str) -> str:
    words = (match[0] for match in _NON_ASCII_WORD.finditer(chunk.decode(encoding, "replace")))
    shown_words = list(dict.fromkeys(islice(words, 1000)))[:4]
    reading = f"is read as {encoding}, which gives {', '.join(map(repr, shown_words))}"
    fix = "if that is wrong, name its encoding after its name, as in ?encoding=cp1252"
    return f"the file is not in UTF-8, and {reading}; {fix}"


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

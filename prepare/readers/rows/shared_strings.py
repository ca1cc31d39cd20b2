"""Keeps the texts that the sheets of a workbook share in temporary files, since they may be most of the workbook."""

from __future__ import annotations

import tempfile
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from functools import lru_cache
from itertools import accumulate
from os import SEEK_END
from struct import Struct
from typing import IO
from xml.etree.ElementTree import Element, TreeBuilder, XMLParser

from ....executor.data import scratch

NAMESPACE = "{http://schemas.openxmlformats.org/spreadsheetml/2006/main}"
_ITEM, _RUN, _TEXT = (NAMESPACE + name for name in ("si", "r", "t"))
_CHUNK_BYTES = 1 << 15
_SPAN = Struct("<QI")  # A text's offset and length, in bytes.
_MEMORY_BYTES = 1 << 21  # Up to this size a file stays in memory, where jumping between texts is cheap.
_CACHED_TEXTS = 1024  # A cell has at most 32,767 characters.


class SharedStrings:
    """Reads the texts of `sharedStrings.xml` as far as cells ask for them, so the head of a sheet costs little."""

    def __init__(self, xml: IO[bytes] | None, texts: IO[bytes], spans: IO[bytes]) -> None:
        self._batches = _item_batches(xml) if xml else iter(())
        self._texts = texts
        self._spans = spans
        self._count = 0
        self.text_at = lru_cache(_CACHED_TEXTS)(self._read)

    def check_rest(self) -> None:
        """Read the XML to its end, where the archive verifies its checksum."""
        deque(self._batches, maxlen=0)

    def _read(self, index: int) -> str:
        while not 0 <= index < self._count:
            if (items := next(self._batches, None)) is None:
                raise ValueError(f"a cell refers to the missing text {index}")
            self._append([plain_text(item).replace("x005F_", "").encode() for item in items if item.tag == _ITEM])
        self._spans.seek(index * _SPAN.size)
        offset, length = _SPAN.unpack(self._spans.read(_SPAN.size))
        self._texts.seek(offset)
        return self._texts.read(length).decode()

    def _append(self, texts: list[bytes]) -> None:
        offset = self._texts.seek(0, SEEK_END)
        self._spans.seek(0, SEEK_END)
        try:
            lengths = list(map(len, texts))
            self._spans.write(b"".join(map(_SPAN.pack, accumulate(lengths, initial=offset), lengths)))
            self._texts.write(b"".join(texts))
            self._spans.flush()
            self._texts.flush()
        except OSError as error:
            raise scratch.no_space_error(error, offset) from None
        self._count += len(texts)


@contextmanager
def open_strings(xml: IO[bytes] | None) -> Iterator[SharedStrings]:
    with (
        tempfile.SpooledTemporaryFile(_MEMORY_BYTES, dir=str(scratch.folder())) as texts,
        tempfile.SpooledTemporaryFile(_MEMORY_BYTES, dir=str(scratch.folder())) as spans,
    ):
        yield SharedStrings(xml, texts, spans)


def plain_text(item: Element) -> str:
    """Return the text of a string's element, without its formatting and its phonetic hints."""
    return item.findtext(_TEXT, "") + "".join(run.findtext(_TEXT, "") for run in item.findall(_RUN))


def _item_batches(xml: IO[bytes]) -> Iterator[list[Element]]:
    """Yield the root's children in batches, and take them out of the tree. The last of a chunk may be incomplete."""
    builder = TreeBuilder()
    document = builder.start("document", {})
    parser = XMLParser(target=builder)
    while chunk := xml.read(_CHUNK_BYTES):
        parser.feed(chunk)
        for root in document:
            yield root[:-1]
            del root[:-1]
    parser.close()  # It raises an error if the XML is cut short.
    yield list(document[0])

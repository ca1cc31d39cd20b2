"""Opens a file that may be compressed. The format is recognized by its first bytes, since uploads lose their names."""

from __future__ import annotations

import io
import re
import zipfile
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from importlib import import_module
from pathlib import Path
from typing import Any, BinaryIO

from ...executor.limits import EXAMPLE_MAX_BYTES
from ...protocol.errors import LocalError
from .data_file import reporting_read_errors

_MAGIC = re.compile(
    rb"(?P<gzip>\x1f\x8b)|(?P<bz2>BZh[1-9](?:1AY&SY|\x17rE8P))|(?P<lzma>\xfd7zXZ\0)"
    rb"|(?P<zstd>\(\xb5/\xfd)|(?P<zip>PK\x03\x04)"
)
RATIO_MAX = 100  # A file may expand to this many times its size, or to EXAMPLE_MAX_BYTES if that is more.


@contextmanager
def open_decompressed(path: Path) -> Iterator[io.BufferedReader[Any]]:
    """Open a file for reading its uncompressed bytes. Damage and extreme expansion raise LocalError."""
    with ExitStack() as stack:
        file = stack.enter_context(path.open("rb"))
        match = _MAGIC.match(file.peek(10))
        if match is None:
            yield file
            return
        with reporting_damage(path):
            stream = stack.enter_context(_decompressor(str(match.lastgroup), file, path))
        yield stack.enter_context(io.BufferedReader(_BoundedStream(stream, path)))


def expanded_bytes_max(path: Path) -> int:
    """Return the size to which a compressed file may expand."""
    return max(EXAMPLE_MAX_BYTES, RATIO_MAX * path.stat().st_size)


def _decompressor(codec: str, file: BinaryIO, path: Path) -> Any:
    if codec == "zstd":
        from pyarrow import CompressedInputStream

        return CompressedInputStream(file, codec)
    if codec != "zip":
        return import_module(codec).open(file)
    archive = zipfile.ZipFile(file)
    names = [name for name in archive.namelist() if not name.endswith("/") and not name.startswith("__MACOSX/")]
    if len(names) != 1:
        raise LocalError(f"is an archive of {len(names)} files", field=str(path), fix="unpack it, and give one file")
    # With its other methods, zipfile decompresses without a bound on memory.
    if archive.getinfo(names[0]).compress_type not in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED):
        raise LocalError("is a ZIP archive that does not use Deflate", field=str(path), fix="unpack it")
    return archive.open(names[0])


def reporting_damage(path: Path) -> AbstractContextManager[None]:
    # Each codec has its own errors.
    return reporting_read_errors(path, (Exception,), "download or compress it again", "cannot be decompressed")


class _BoundedStream(io.RawIOBase):
    """Passes on decompressed bytes, up to a limit that depends on the compressed size."""

    def __init__(self, stream: Any, path: Path) -> None:
        self._stream = stream
        self._path = path
        self._remaining_bytes = expanded_bytes_max(path)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        with reporting_damage(self._path):
            data = self._stream.read(len(buffer))
        self._remaining_bytes -= len(data)
        if self._remaining_bytes < 0:
            message = f"expands to over {RATIO_MAX} times its size"
            raise LocalError(message, field=str(self._path), fix="decompress it first")
        buffer[: len(data)] = data
        return len(data)

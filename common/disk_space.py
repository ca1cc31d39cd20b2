"""Recognises the errors of a full disk, and writes output that may be lost on one."""

from __future__ import annotations

import errno
import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from io import TextIOBase
from pathlib import Path
from typing import TextIO

_FULL_ERRNOS = errno.ENOSPC, errno.EDQUOT, errno.EFBIG


def is_disk_full(error: Exception | str) -> bool:
    """Return whether an error means that there is no room. C libraries such as LevelDB report only the errno's text."""
    if isinstance(error, OSError) and error.errno is not None:
        return error.errno in _FULL_ERRNOS
    return any(os.strerror(number) in str(error) for number in _FULL_ERRNOS)


def lacks_room(folder: Path, size_bytes: int) -> bool:
    """Return whether a file of this size does not fit. It writes one, because free space does not show quotas."""
    try:
        with tempfile.TemporaryFile(dir=folder) as probe:
            probe.write(bytes(size_bytes))
    except OSError as error:
        return is_disk_full(error)
    return False


@contextmanager
def ignoring_full_disk() -> Iterator[None]:
    """Suppress the OSError of a full disk, and no other."""
    try:
        yield
    except OSError as error:
        if not is_disk_full(error):
            raise


class LossyStream(TextIOBase):
    """Writes to a text stream, and drops the text while its disk is full."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def write(self, text: str) -> int:
        with ignoring_full_disk():
            self._stream.write(text)
        return len(text)

    def flush(self) -> None:
        with ignoring_full_disk():
            self._stream.flush()

    def close(self) -> None:
        """Leave the stream open, since it belongs to the caller."""

"""Opens blobs as file descriptors, which a node passes to a worker process without reading them."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager

from ...protocol.errors import ExecutionFailed
from ...protocol.ports.machine import Blob, BlobFile
from .descriptors import memfd_create


@contextmanager
def open_blobs(blobs: Iterable[Blob]) -> Iterator[list[int]]:
    """Yield a descriptor for each blob, and close them on exit. Raises ExecutionFailed if a file is missing."""
    with ExitStack() as stack:
        files = []
        for blob in blobs:
            files.append(_open(blob))
            stack.callback(os.close, files[-1])
        yield files


def _open(blob: Blob) -> int:
    if isinstance(blob, BlobFile):
        try:
            return os.open(blob.path, os.O_RDONLY | os.O_CLOEXEC)
        except OSError as error:
            raise ExecutionFailed(f"a blob cannot be opened: {error}") from None
    file = memfd_create("blob")
    with open(file, "wb", closefd=False) as writer:
        writer.write(blob)
    return file

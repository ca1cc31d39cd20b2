"""Evicts files from the operating system's page cache, and reads how much of them it holds."""

import ctypes
import mmap
import os
from pathlib import Path

import pytest


def resident_bytes(path: Path, size: int) -> int:
    """Return how many of a file's first `size` bytes are in RAM, in whole pages."""
    flags = ctypes.create_string_buffer(-(-size // mmap.PAGESIZE))
    with path.open("rb") as file, mmap.mmap(file.fileno(), size, access=mmap.ACCESS_COPY) as mapping:
        address = ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(mapping)))
        assert ctypes.CDLL(None).mincore(address, ctypes.c_size_t(size), flags) == 0
    return mmap.PAGESIZE * sum(flag & 1 for flag in flags.raw)


def evict(path: Path) -> None:
    """Drop a file from the page cache. Skips the test where that is impossible, as on tmpfs."""
    if not hasattr(os, "posix_fadvise"):
        pytest.skip("this system cannot evict a file from the page cache")
    with path.open("rb") as file:
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    if resident_bytes(path, path.stat().st_size):
        pytest.skip("this file system keeps its files in RAM")

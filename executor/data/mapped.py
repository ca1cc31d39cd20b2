"""Blobs of any size as memory that the system reads from the disk when it is looked at, and forgets when it is short.

Nobody can write through it, and no descriptor stays open: a worker that computes for strangers has none of the node's
files, only their bytes. (Python's own `mmap` keeps a duplicate.) A view lasts as long as the process.
"""

from __future__ import annotations

import ctypes
import mmap
import os
import sys

from ...protocol.errors import ExecutionFailed
from ...protocol.ports.machine import Blob, BlobFile

if sys.platform != "win32":
    _libc = ctypes.CDLL(None, use_errno=True)
    _libc.mmap.restype = ctypes.c_void_p
    _libc.mmap.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_long)
    _libc.madvise.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int)
_FAILED = ctypes.c_void_p(-1).value
_view = ctypes.pythonapi.PyMemoryView_FromMemory
_view.restype = ctypes.py_object
_view.argtypes = (ctypes.c_void_p, ctypes.c_ssize_t, ctypes.c_int)
_READ_ONLY = 0x100
_mapped: list[range] = []  # the addresses of every view


def map_file(descriptor: int, size: int) -> memoryview:
    """The first bytes of an open file, which is closed. Raises ExecutionFailed when there is no room for them."""
    try:
        if not size:
            return memoryview(b"")
        if os.fstat(descriptor).st_size < size:
            raise ExecutionFailed("a blob is shorter than its declared size")
        if sys.platform == "win32":  # where only a buyer runs
            return memoryview(mmap.mmap(descriptor, size, access=mmap.ACCESS_READ))
        address = _libc.mmap(None, size, mmap.PROT_READ, mmap.MAP_SHARED, descriptor, 0)
        if address == _FAILED:
            raise ExecutionFailed(f"out of memory: a blob of {size} bytes cannot be mapped")
        _mapped.append(range(address, address + size))
        view: memoryview = _view(address, size, _READ_ONLY)
        return view
    finally:
        os.close(descriptor)


def release_pages(address: int, size: int) -> None:
    """Stop counting these bytes of a view as this process's memory; they are read again when needed. Other memory is
    left alone."""
    if any(address in one and address + size <= one.stop for one in _mapped):
        _libc.madvise(address - address % mmap.PAGESIZE, size + address % mmap.PAGESIZE, mmap.MADV_DONTNEED)


def bytes_of(blob: Blob) -> bytes | memoryview:
    """What is in a blob, wherever it lies."""
    if not isinstance(blob, BlobFile):
        return blob
    try:
        return map_file(os.open(blob.path, os.O_RDONLY), blob.size)
    except OSError as error:
        raise ExecutionFailed(f"a blob cannot be read: {error}") from None

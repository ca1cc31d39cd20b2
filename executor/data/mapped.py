"""Maps blobs of any size into memory, read-only.

No descriptor stays open, so a sandboxed worker has access to the bytes but not to the node's files. Python's own `mmap`
cannot do this, because it keeps a duplicate descriptor. A mapping lasts until the process exits.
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
    """Map the first `size` bytes of a file and close `descriptor`. Raises ExecutionFailed if that fails."""
    try:
        if not size:
            return memoryview(b"")
        if os.fstat(descriptor).st_size < size:
            raise ExecutionFailed("a blob is shorter than its declared size")
        if sys.platform == "win32":  # only buyers run on Windows
            return memoryview(mmap.mmap(descriptor, size, access=mmap.ACCESS_READ))
        address = _libc.mmap(None, size, mmap.PROT_READ, mmap.MAP_SHARED, descriptor, 0)
        if address == _FAILED:
            raise ExecutionFailed(f"out of memory: a blob of {size} bytes cannot be mapped", is_out_of_memory=True)
        _mapped.append(range(address, address + size))
        view: memoryview = _view(address, size, _READ_ONLY)
        return view
    finally:
        os.close(descriptor)


def release_pages(address: int, size: int) -> None:
    """Drop mapped pages from this process's resident memory. Addresses outside our mappings are ignored."""
    if any(address in mapping and address + size <= mapping.stop for mapping in _mapped):
        _libc.madvise(address - address % mmap.PAGESIZE, size + address % mmap.PAGESIZE, mmap.MADV_DONTNEED)


def bytes_of(blob: Blob) -> bytes | memoryview:
    """Return a blob's contents, mapping it into memory if it is a file."""
    if not isinstance(blob, BlobFile):
        return blob
    try:
        return map_file(os.open(blob.path, os.O_RDONLY), blob.size)
    except OSError as error:
        raise ExecutionFailed(f"a blob cannot be read: {error}") from None

"""Reading result files of any size without holding a second copy of them in memory."""

from __future__ import annotations

import mmap
from pathlib import Path

from .limits import READ_WHOLE_MAX_BYTES


def read_or_map(path: Path) -> bytes | memoryview:
    """The file's bytes; of a large file a read-only memory map, which stays valid if it is deleted. Raises OSError."""
    if path.stat().st_size <= READ_WHOLE_MAX_BYTES:
        return path.read_bytes()
    with path.open("rb") as file:
        return memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))

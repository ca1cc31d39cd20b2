"""Passes Python objects between two of our own processes, which take turns to write one into a private folder.

They are pickled, since both sides run the same code as the same user. Large buffers go into files of their own, which
the reader maps into memory.
"""

from __future__ import annotations

import mmap
import pickle
import secrets
from contextlib import suppress
from pathlib import Path
from typing import Any

_MESSAGE_FILE = "message"
_INLINE_MAX_BYTES = 1024 * 1024


def write_message(message: object, folder: Path) -> None:
    """Write the next message. Raises OSError."""
    file_names = dict[int, str]()

    class Writer(pickle.Pickler):
        def persistent_id(self, value: object) -> str | None:
            if not isinstance(value, bytes | memoryview) or len(value) <= _INLINE_MAX_BYTES:
                return None
            if id(value) not in file_names:
                file_names[id(value)] = f"{secrets.token_hex(8)}.blob"
                (folder / file_names[id(value)]).write_bytes(value)
            return file_names[id(value)]

        def reducer_override(self, value: object) -> Any:
            if isinstance(value, memoryview):
                return bytes, (value.tobytes(),)
            if isinstance(value, str) and not type(value).__module__.startswith("cyxnode."):
                return str, (str.__str__(value),)  # The reader cannot import a class that a job file defines.
            return NotImplemented

    with (folder / _MESSAGE_FILE).open("wb") as file:
        Writer(file).dump(message)


def read_message(folder: Path) -> Any:
    """Read the message that the other side has written. Raises OSError."""
    buffers = dict[str, memoryview]()

    class Reader(pickle.Unpickler):
        def persistent_load(self, name: str) -> memoryview:
            if name not in buffers:
                with (folder / name).open("rb") as file:
                    buffers[name] = memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))
                with suppress(PermissionError):  # Windows does not delete a mapped file.
                    (folder / name).unlink()
            return buffers[name]

    with (folder / _MESSAGE_FILE).open("rb") as file:
        return Reader(file).load()

"""Durable writes for files that change with every response, whose writers cannot wait for the disk.

The data goes to the operating system immediately, so it survives a killed process. A thread then flushes it to disk.
All writes that arrive during one flush, or in the pause after it, share the next one. The thread ends when nothing is
left, and the process waits for it at exit.
"""

from __future__ import annotations

import threading
import time
from contextlib import suppress
from pathlib import Path

import structlog

from .files import sync_file, write_atomically

FLUSH_PAUSE_S = 0.05  # limits the disk's wear under load
_DIGITS_TO_ZERO = bytes.maketrans(b"123456789", b"0" * 9)
log = structlog.get_logger()


class _Flusher:
    """Flushes changed files in a thread, which runs only while there are some."""

    def __init__(self) -> None:
        self._paths = set[Path]()
        self._is_running = False
        self._state_lock = threading.Lock()  # never held while the disk is waited for
        self._flush_lock = threading.Lock()

    def add(self, path: Path) -> None:
        with self._state_lock:
            self._paths.add(path)
            if not self._is_running:
                threading.Thread(target=self._run, name="flusher", daemon=False).start()
                self._is_running = True

    def flush(self) -> None:
        with self._flush_lock:
            with self._state_lock:
                paths = self._paths
                self._paths = set()
            for path in paths:
                try:
                    with suppress(FileNotFoundError):  # It was deleted since.
                        sync_file(path)
                except OSError as error:
                    log.warning("a file was not flushed", path=str(path), cause=error.strerror, fix="check the disk")

    def _run(self) -> None:
        while True:
            self.flush()
            time.sleep(FLUSH_PAUSE_S)
            with self._state_lock:
                if not self._paths:
                    self._is_running = False
                    return


_flusher = _Flusher()


def write_counters(path: Path, data: bytes, *, mode: int = 0o666) -> None:
    """Write a small file whose numbers change often. Raises OSError.

    If only digits differ, they are overwritten in place, so the file stays readable after a power cut before the
    flush. Any other change is written atomically.
    """
    with suppress(FileNotFoundError, PermissionError), path.open("r+b") as file:
        if file.read().translate(_DIGITS_TO_ZERO) == data.translate(_DIGITS_TO_ZERO):
            file.seek(0)
            file.write(data)
            file.flush()
            _flusher.add(path)
            return
    write_atomically(path, data, mode=mode)


def append_line(path: Path, line: bytes) -> None:
    """Append a line to a file. A power cut before the flush may leave a part of that line. Raises OSError."""
    if not path.exists():  # Its name must be durable too.
        write_atomically(path, line + b"\n")
        return
    with path.open("ab") as file:
        file.write(line + b"\n")
    _flusher.add(path)


def flush_writes() -> None:
    """Wait until all earlier writes are on disk. Windows cannot delete a file while it is being flushed."""
    _flusher.flush()

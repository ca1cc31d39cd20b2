"""Lets commands find and stop the node process of an identity.

The process holds a file lock, which the kernel releases even after a crash, and writes its status next to it. For a
graceful stop, a command writes a drain request and sends SIGTERM.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import msgspec
import psutil

from ..client.programs import RUN_FOLDER
from ..common.files import write_atomically
from ..ledger.locks import PROBE_WAIT_S, FileLock
from ..protocol.errors import LocalError, file_errors
from .status.process_record import LOCK_FILE, RECORD_FILE, Phase, ProcessRecord, read_record

__all__ = ["DRAIN_MAX_S", "NodeIsRunning", "NodeProcess", "ProcessRecord", "holds_lock"]

DRAIN_MAX_S = 5 * 86_400  # longer than any claim stays open


class NodeIsRunning(LocalError):
    """Another process is already running the node of this identity."""


class NodeProcess:
    """Manages the lock, status and drain files of an identity's node, from inside or outside that process."""

    def __init__(self, identity: Path) -> None:
        self._folder = identity / RUN_FOLDER
        self._lock = FileLock(identity / LOCK_FILE)
        self._record_path = identity / RECORD_FILE
        self._drain_path = self._folder / "node.drain"

    # In the node's own process

    @contextmanager
    def claimed(self, settings: Mapping[str, Any] | None = None) -> Iterator[None]:
        """Hold the node's lock while the context is open. Raises NodeIsRunning if another process holds it."""
        self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        if not self._lock.acquire(PROBE_WAIT_S):
            fix = "stop the other node with `cyxnode down`, or choose another --name"
            raise NodeIsRunning(f"{self._folder.parent} is in use by another process", field="data dir", fix=fix)
        try:
            self._drain_path.unlink(missing_ok=True)
            self._write(ProcessRecord(os.getpid(), settings=dict(settings or {})))
            yield
        finally:
            for path in (self._record_path, self._drain_path):
                path.unlink(missing_ok=True)
            self._lock.release()

    def enter(self, phase: Phase, facts: dict[str, Any] | None = None) -> None:
        """Publish the node's phase. Write errors are ignored, so that a full disk cannot prevent a graceful stop."""
        with suppress(LocalError):
            record = read_record(self._folder.parent)
            self._write(ProcessRecord(os.getpid(), phase, record.facts if facts is None else facts, record.settings))

    def drain_s(self) -> float:
        """Return how long a stopping node may take to finish its claims and juries, or 0 without a drain request."""
        try:
            return min(DRAIN_MAX_S, max(0.0, float(self._drain_path.read_text())))
        except (OSError, ValueError):
            return 0.0

    # In other processes

    def find(self) -> ProcessRecord | None:
        """Return the status of the running node, or None if none is running."""
        return read_record(self._folder.parent) if self._lock.held_by_another() else None

    def has_run(self) -> bool:
        """Return whether a node was ever started with this identity."""
        return os.path.exists(self._lock.path)

    def request_stop(self, drain_s: float) -> None:
        """Ask the node to stop. If it is already stopping, do nothing, since a second signal would abort it."""
        record = self.find()
        if record is None or record.phase == "stopping" or self._drain_path.exists():
            return
        if not holds_lock(record.pid, self._lock.path):
            if self.find() is None:
                return
            fix = "stop it where it was started: it runs as another user, or in another container"
            raise LocalError(f"the node of {self._folder.parent} cannot be signalled from here", field="home", fix=fix)
        with file_errors(self._drain_path, field="home", fix="free some disk space"):
            write_atomically(self._drain_path, str(drain_s).encode())
        with suppress(ProcessLookupError):
            os.kill(record.pid, signal.SIGTERM)

    def _write(self, record: ProcessRecord) -> None:
        with file_errors(self._record_path, field="home", fix="free some disk space"):
            write_atomically(self._record_path, msgspec.json.encode(record), mode=0o600)


def holds_lock(pid: int, lock_path: Path) -> bool:
    """Return whether `pid` has the lock file open. A stored PID may be reused or from another namespace."""
    try:
        return pid > 0 and str(lock_path.resolve()) in {file.path for file in psutil.Process(pid).open_files()}
    except psutil.Error:
        return False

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
from typing import Any, Literal

import msgspec
import psutil

from ..client.programs import RUN_FOLDER
from ..common.files import write_atomically
from ..common.records import CACHE_FIX, read_json, reporting_damage
from ..ledger.locks import FileLock, acquire_past_probes
from ..protocol.errors import LocalError, file_errors

DRAIN_MAX_S = 5 * 86_400  # longer than any claim stays open
Phase = Literal["starting", "ready", "stopping"]


class NodeIsRunning(LocalError):
    """Another process is already running the node of this identity."""


class ProcessRecord(msgspec.Struct, frozen=True):
    """The status of a node process.

    `facts` holds the fields that it prints with --json when it is ready. Before that, they may say what it waits for.
    `settings` holds the options with which it was started, by their keys in `config.toml`.
    """

    pid: int = 0
    phase: Phase = "starting"
    facts: dict[str, Any] = {}
    settings: dict[str, Any] = {}

    @property
    def chain_outage(self) -> str:
        """Why the node's start waits for its chain, or an empty string."""
        return str(self.facts.get("waiting", "")) if self.phase == "starting" else ""


class NodeProcess:
    """Manages the lock, status and drain files of an identity's node, from inside or outside that process."""

    def __init__(self, identity: Path) -> None:
        self._folder = identity / RUN_FOLDER
        self._lock = FileLock(self._folder / "node.lock")
        self._record_path = self._folder / "node.json"
        self._drain_path = self._folder / "node.drain"

    # In the node's own process

    @contextmanager
    def claimed(self, settings: Mapping[str, Any] | None = None) -> Iterator[None]:
        """Hold the node's lock while the context is open. Raises NodeIsRunning if another process holds it."""
        self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        if not acquire_past_probes(self._lock):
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
            record = self._read()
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
        return self._read() if self._lock.held_by_another() else None

    def has_run(self) -> bool:
        """Return whether a node was ever started with this identity."""
        return os.path.exists(self._lock.path)

    def request_stop(self, drain_s: float) -> None:
        """Ask the node to stop. If it is already stopping, do nothing, since a second signal would abort it."""
        record = self.find()
        if record is None or record.phase == "stopping" or self._drain_path.exists():
            return
        if not self._holds_lock(record.pid):
            if self.find() is None:
                return
            fix = "stop it where it was started: it runs as another user, or in another container"
            raise LocalError(f"the node of {self._folder.parent} cannot be signalled from here", field="home", fix=fix)
        with file_errors(self._drain_path, field="home", fix="free some disk space"):
            write_atomically(self._drain_path, str(drain_s).encode())
        with suppress(ProcessLookupError):
            os.kill(record.pid, signal.SIGTERM)

    def _holds_lock(self, pid: int) -> bool:
        """Return whether `pid` has the lock file open. A stored PID may be reused or from another namespace."""
        try:
            return pid > 0 and str(self._lock.path.resolve()) in {
                file.path for file in psutil.Process(pid).open_files()
            }
        except psutil.Error:
            return False

    def _read(self) -> ProcessRecord:
        with reporting_damage():
            return read_json(self._record_path, ProcessRecord, CACHE_FIX) or ProcessRecord()
        return ProcessRecord()

    def _write(self, record: ProcessRecord) -> None:
        with file_errors(self._record_path, field="home", fix="free some disk space"):
            write_atomically(self._record_path, msgspec.json.encode(record), mode=0o600)

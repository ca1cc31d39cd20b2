"""How commands find and stop the node process of an identity.

The process holds a file lock, which the kernel releases however it ends, and keeps a record beside it. To stop it in
good order, a command writes a drain request and sends SIGTERM.
"""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Literal

import msgspec
import psutil

from ..client.programs import LOCK_RETRY_S, LOCK_TRIES, RUN_FOLDER
from ..common.files import write_atomically
from ..ledger.locks import FileLock
from ..protocol.errors import LocalError

DRAIN_MAX_S = 5 * 86_400  # longer than any claim stays open
Phase = Literal["starting", "ready", "stopping"]


class NodeIsRunning(LocalError):
    """Another process is the node of this identity."""


class ProcessRecord(msgspec.Struct, frozen=True):
    """`facts` is the node's ready line."""

    pid: int = 0
    phase: Phase = "starting"
    facts: dict[str, Any] = {}


class NodeProcess:
    """The files of the node process of one identity, for that process and for others."""

    def __init__(self, identity: Path) -> None:
        self._folder = identity / RUN_FOLDER
        self._lock = FileLock(self._folder / "node.lock")
        self._record, self._drain = self._folder / "node.json", self._folder / "node.drain"

    # In the node's own process

    @contextmanager
    def claimed(self) -> Iterator[None]:
        """Be the identity's node while the context is open. Raises NodeIsRunning if another process is."""
        self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        for _ in range(LOCK_TRIES):
            if self._lock.acquire():
                break
            time.sleep(LOCK_RETRY_S)
        else:
            fix = "stop the other node with `cyxnode down`, or choose another --name"
            raise NodeIsRunning(f"{self._folder.parent} is in use by another process", field="data dir", fix=fix)
        try:
            self._drain.unlink(missing_ok=True)
            self._write(ProcessRecord(os.getpid()))
            yield
        finally:
            for path in (self._record, self._drain):
                path.unlink(missing_ok=True)
            self._lock.release()

    def enter(self, phase: Phase, facts: dict[str, Any] | None = None) -> None:
        """Tell other commands how far the node is. A full disk must not keep it from stopping in good order."""
        with suppress(LocalError):
            self._write(ProcessRecord(os.getpid(), phase, facts or self._read().facts))

    def drain_s(self) -> float:
        """How long the node may stay for its juries after it was told to stop; 0 without a drain request."""
        try:
            return min(DRAIN_MAX_S, max(0.0, float(self._drain.read_text())))
        except (OSError, ValueError):
            return 0.0

    # In other processes

    def find(self) -> ProcessRecord | None:
        """The record of the running node, or None if none runs."""
        return self._read() if self._lock.held_by_another() else None

    def request_stop(self, drain_s: float) -> None:
        """Ask the node to stop. Harmless if it is stopping or gone: a second signal would end it abruptly."""
        record = self.find()
        if record is None or record.phase == "stopping" or self._drain.exists():
            return
        if not self._holds_lock(record.pid):
            if self.find() is None:
                return
            fix = "stop it where it was started: it runs as another user, or in another container"
            raise LocalError(f"the node of {self._folder.parent} cannot be signalled from here", field="home", fix=fix)
        try:
            write_atomically(self._drain, str(drain_s).encode())
        except OSError as error:
            raise LocalError(f"{self._drain}: {error.strerror}", field="home", fix="free some disk space") from None
        with suppress(ProcessLookupError):
            os.kill(record.pid, signal.SIGTERM)

    def _holds_lock(self, pid: int) -> bool:
        """A process ID alone may have been reused, or belong to another PID namespace."""
        try:
            return pid > 0 and str(self._lock.path.resolve()) in {one.path for one in psutil.Process(pid).open_files()}
        except psutil.Error:
            return False

    def _read(self) -> ProcessRecord:
        try:
            return msgspec.json.decode(self._record.read_bytes(), type=ProcessRecord)
        except (OSError, msgspec.DecodeError):
            return ProcessRecord()

    def _write(self, record: ProcessRecord) -> None:
        try:
            write_atomically(self._record, msgspec.json.encode(record), mode=0o600)
        except OSError as error:
            raise LocalError(f"{self._record}: {error.strerror}", field="home", fix="free some disk space") from None

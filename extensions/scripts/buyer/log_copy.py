"""Keeps the bytes of a log that is being followed, so that the result's log need not be downloaded a second time."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import trio

from ....client.requester.script_results import StoredScript
from ....common.files import move_durably
from ....protocol.envelope.cid import cid_of_stream
from ....protocol.errors import RemoteError, TransientError
from ....protocol.scripts import ScriptResult
from ....scheduler.wire.wire import Wire
from .output import ask_output


@dataclass(frozen=True, slots=True)
class LogCopy:
    """The beginning of a job's log, in JOB.log.partial. It only saves time, so no method fails for its sake."""

    script: StoredScript

    @property
    def _path(self) -> Path:
        return self.script.path("log.partial")

    def add(self, offset: int, data: bytes) -> None:
        """Append the part of a piece that continues the copy."""
        if data and not self.script.log.is_file():
            with suppress(OSError):
                self.script.results.mkdir(parents=True, exist_ok=True)
                with self._path.open("ab") as file:
                    if offset <= (size := file.tell()):
                        file.write(memoryview(data)[size - offset :])

    def discard(self) -> None:
        with suppress(OSError):
            self._path.unlink()

    async def complete(self, wire: Wire, result: ScriptResult) -> bool:
        """Turn the copy into JOB.log, and return whether that has worked. It must have the hash that `result` names."""
        assert self.script.contract is not None
        with suppress(OSError, RemoteError, TransientError):
            size = self._path.stat().st_size
            while result.log_bytes / 2 <= size < result.log_bytes:  # A whole download is faster for more than that.
                self.add(size, (await ask_output(wire, *self.script.contract, size)).data)
                if self._path.stat().st_size == size:
                    break
                size = self._path.stat().st_size
            if size == result.log_bytes and await trio.to_thread.run_sync(self._cid) == result.log:
                await trio.to_thread.run_sync(move_durably, self._path, self.script.log)
                return True
        self.discard()
        return False

    def _cid(self) -> str:
        with self._path.open("rb") as file:
            return cid_of_stream(file, self._path.stat().st_size)

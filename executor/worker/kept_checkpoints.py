"""Checkpoint files that outlive their process: one for each contract, in the node's scratch folder."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from ...protocol.errors import ExecutionFailed

SUFFIX = ".checkpoints"


@dataclass(frozen=True, slots=True)
class KeptCheckpoints:
    """The checkpoint files in `folder`.

    File names include the slot's `fingerprint`, because other hardware would not replay the same states.
    """

    folder: Path
    fingerprint: bytes

    def open(self, job: bytes) -> IO[bytes]:
        """Open or create a job's file, keeping its contents. Raises ExecutionFailed if that fails."""
        try:
            self.folder.mkdir(parents=True, exist_ok=True)
            return open(os.open(self.path(job), os.O_RDWR | os.O_CREAT, 0o600), "r+b", buffering=0)
        except OSError as error:
            raise ExecutionFailed(f"cannot create a scratch file: {error}") from None

    def close(self, job: bytes) -> None:
        """Truncate a job's file after its session, so that it takes no more disk space than it leaves free.

        Other jobs need the space, and lost checkpoints can be recomputed.
        """
        path = self.path(job)
        with suppress(OSError):
            size = path.stat().st_size
            free = shutil.disk_usage(self.folder).free
            if not size:
                path.unlink()
            elif size > free:
                os.truncate(path, (size + free) // 2)

    def discard(self, is_obsolete: Callable[[bytes], bool]) -> None:
        """Delete the files of obsolete jobs, regardless of their fingerprint."""
        for path in self.folder.glob(f"*{SUFFIX}"):
            with suppress(OSError, ValueError):
                if is_obsolete(bytes.fromhex(path.name.partition("-")[0])):
                    path.unlink()

    def path(self, job: bytes) -> Path:
        """Return the path of a job's file."""
        return self.folder / f"{job.hex()}-{self.fingerprint.hex()[:16]}{SUFFIX}"

"""Checkpoint files that outlive their process: one for each contract, in the node's scratch folder."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import IO

from ...protocol.ports.compute import ComputeMode
from ..device.failures import write_failure

SCRATCH_FOLDER = "scratch"  # in the node's folder
SUFFIX = ".checkpoints"


@dataclass(frozen=True, slots=True)
class KeptCheckpoints:
    """The checkpoint files in `folder`.

    File names include the slot's `fingerprint`, because other hardware would not replay the same states.
    """

    folder: Path
    fingerprint: bytes

    def for_mode(self, mode: ComputeMode) -> KeptCheckpoints:
        """Return the files of a mode. The plain mode has its own, because it computes other bits."""
        if mode is not ComputeMode.PLAIN:
            return self
        return KeptCheckpoints(self.folder, sha256(self.fingerprint + b"plain").digest())

    def open(self, job: bytes) -> IO[bytes]:
        """Open or create a job's file, keeping its contents. Raises DiskFull or ExecutionFailed."""
        try:
            self.folder.mkdir(parents=True, exist_ok=True)
            return open(os.open(self.path(job), os.O_RDWR | os.O_CREAT, 0o600), "r+b", buffering=0)
        except OSError as error:
            raise write_failure("cannot create a scratch file", error) from None

    def close(self, job: bytes) -> None:
        """Delete a job's file if its session has written nothing."""
        path = self.path(job)
        with suppress(OSError):
            if not path.stat().st_size:
                path.unlink()

    def discard(self, is_obsolete: Callable[[bytes], bool]) -> None:
        """Delete the files of obsolete jobs, regardless of their fingerprint."""
        for path in self.folder.glob(f"*{SUFFIX}"):
            with suppress(OSError, ValueError):
                if is_obsolete(bytes.fromhex(path.name.partition("-")[0])):
                    path.unlink()

    def path(self, job: bytes) -> Path:
        """Return the path of a job's file."""
        return self.folder / f"{job.hex()}-{self.fingerprint.hex()[:16]}{SUFFIX}"

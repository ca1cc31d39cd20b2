"""What a signer remembers of one chain across restarts: the newest slot that it acted on, and its open contracts.

The slot keeps a server that replays old slots from making an open contract look finished. The contracts stand in for
getProgramAccounts where an endpoint refuses it.
"""

from __future__ import annotations

from contextlib import suppress
from hashlib import sha256

from ...protocol.errors import DiskFull
from ...protocol.ports.machine import Journal
from ...protocol.units import JobId

PREFIX = b"chain/"


def network_prefix(network: bytes) -> bytes:
    """Return the journal key prefix of a network, which is identified by its genesis hash and program."""
    return PREFIX + sha256(network).digest()[:8]


class ChainMemory:
    """The newest slot and open contracts of one signer. Without a journal, they are kept in memory only.

    A full disk must not hide what the chain has answered, so a change that does not fit is written with the next one.
    """

    def __init__(self, journal: Journal | None = None, network: bytes = b"") -> None:
        prefix = network_prefix(network)
        self._journal = journal
        self._slot_key = prefix + b"/slot"
        self._jobs_prefix = prefix + b"/open/"
        self._unwritten: dict[bytes, tuple[bytes, bool]] = {}  # each key's value, and whether it needs a sync
        self.slot = 0
        self.jobs: dict[JobId, int] = {}
        """Contracts that may be open, each with the slot from which a missing account proves that it is gone."""
        if journal is not None:
            self.slot = int.from_bytes(journal.get(self._slot_key) or b"", "big")
            for key, value in journal.items(self._jobs_prefix):
                if value:
                    self.jobs[JobId(key.removeprefix(self._jobs_prefix))] = int.from_bytes(value, "big")

    def saw_slot(self, slot: int) -> None:
        if slot > self.slot:
            self.slot = slot
            self._write(self._slot_key, slot.to_bytes(8, "big"))

    def keep(self, job: JobId, slot: int) -> None:
        """Record that a contract may be open. A new record is synced to disk, together with the newest slot."""
        if job not in self.jobs or slot < self.jobs[job]:
            self.jobs[job] = slot
            self._write(self._jobs_prefix + job, slot.to_bytes(8, "big"), sync=True)

    def missing(self, job: JobId, slot: int) -> None:
        """Forget a contract whose account was absent in `slot` or later, unless it may still be created."""
        if self.jobs.get(job, slot) <= slot:
            self.forget(job)

    def forget(self, job: JobId) -> None:
        if self.jobs.pop(job, None) is not None:
            self._write(self._jobs_prefix + job, b"")

    def flush(self) -> None:
        """Write the changes that a full disk has held back, or raise DiskFull."""
        for key, (value, sync) in list(self._unwritten.items()):
            if self._journal is not None:
                write = self._journal.put if sync else self._journal.note
                write(key, value)
            del self._unwritten[key]

    def _write(self, key: bytes, value: bytes, *, sync: bool = False) -> None:
        self._unwritten[key] = value, sync
        with suppress(DiskFull):
            self.flush()

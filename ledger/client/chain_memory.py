"""What a signer remembers of one chain across restarts: the newest slot that it acted on, and its open contracts.

The slot keeps a server that replays old slots from making an open contract look finished. The contracts stand in for
getProgramAccounts where an endpoint refuses it.
"""

from __future__ import annotations

from hashlib import sha256

from ...protocol.ports.machine import Journal
from ...protocol.units import JobId

PREFIX = b"chain/"


def network_prefix(network: bytes) -> bytes:
    """Return the journal key prefix of a network, which is identified by its genesis hash and program."""
    return PREFIX + sha256(network).digest()[:8]


class ChainMemory:
    """The newest slot and open contracts of one signer. Without a journal, they are kept in memory only."""

    def __init__(self, journal: Journal | None = None, network: bytes = b"") -> None:
        prefix = network_prefix(network)
        self._journal = journal
        self._slot_key = prefix + b"/slot"
        self._jobs_prefix = prefix + b"/open/"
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
            if self._journal is not None:
                self._journal.note(self._slot_key, slot.to_bytes(8, "big"))

    def keep(self, job: JobId, slot: int) -> None:
        """Record that a contract may be open. A new record is synced to disk, together with the newest slot."""
        if job not in self.jobs or slot < self.jobs[job]:
            self.jobs[job] = slot
            if self._journal is not None:
                self._journal.put(self._jobs_prefix + job, slot.to_bytes(8, "big"))

    def missing(self, job: JobId, slot: int) -> None:
        """Forget a contract whose account was absent in `slot` or later, unless it may still be created."""
        if self.jobs.get(job, slot) <= slot:
            self.forget(job)

    def forget(self, job: JobId) -> None:
        if self.jobs.pop(job, None) is not None and self._journal is not None:
            self._journal.note(self._jobs_prefix + job, b"")

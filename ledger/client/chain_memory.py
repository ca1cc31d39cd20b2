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
    """The start of the journal keys of one network, which is named by its genesis hash and program."""
    return PREFIX + sha256(network).digest()[:8]


class ChainMemory:
    """Without a journal it lasts as long as the process."""

    def __init__(self, journal: Journal | None = None, network: bytes = b"") -> None:
        prefix = network_prefix(network)
        self._journal = journal
        self._slot_key = prefix + b"/slot"
        self._jobs_prefix = prefix + b"/open/"
        self.slot = 0
        self.jobs: dict[JobId, int] = {}
        """Contracts that may be open, each with the slot from which its absence means that it is gone for good."""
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
        """On disk when this returns, and the newest slot with it."""
        if job not in self.jobs or slot < self.jobs[job]:
            self.jobs[job] = slot
            if self._journal is not None:
                self._journal.put(self._jobs_prefix + job, slot.to_bytes(8, "big"))

    def missing(self, job: JobId, slot: int) -> None:
        """The chain had no such contract in `slot` or later."""
        if self.jobs.get(job, slot) <= slot:
            self.forget(job)

    def forget(self, job: JobId) -> None:
        if self.jobs.pop(job, None) is not None and self._journal is not None:
            self._journal.note(self._jobs_prefix + job, b"")

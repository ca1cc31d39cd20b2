"""Group commit: one disk sync covers all transactions that were accepted during the previous sync.

A sync takes milliseconds, so one per transaction would limit throughput. Transactions execute immediately, and a thread
writes their changes in batches. No signature, status or notification reaches a client before its batch is on disk, so a
crash loses nothing that was acknowledged.
"""

from __future__ import annotations

import structlog
import trio

from ...protocol.errors import DiskFull, LocalError
from .store import ChainStore

DISK_FULL_RETRY_S = 1.0
_log = structlog.get_logger()


class GroupCommit:
    """Syncs the transactions of `store` in batches. With None, for an in-memory chain, it never waits."""

    def __init__(self, store: ChainStore | None) -> None:
        self._store = store
        self._written_count = store.accepted if store is not None else 0
        self._sync_requested = trio.Event()
        self._sync_done = trio.Event()
        if store is not None:
            store.deferring = True

    async def durable(self) -> None:
        """Return once every transaction that has been accepted by now is on disk."""
        await trio.lowlevel.checkpoint()
        if self._store is None:
            return
        accepted_count = self._store.accepted
        while self._written_count < accepted_count:
            self._sync_requested.set()
            await self._sync_done.wait()

    async def run(self) -> None:
        """Write batches until cancelled, waiting while the disk is full.

        Raises LocalError if a write fails for another reason, after which the chain must stop.
        """
        while self._store is not None:
            await self._sync_requested.wait()
            self._sync_requested = trio.Event()
            accepted_count = self._store.accepted
            batch = self._store.take_pending()
            try:
                await trio.to_thread.run_sync(self._store.write, batch)
            except DiskFull as error:
                _log.info("transactions wait for disk space", cause=str(error))
                self._store.put_back(batch)
                self._sync_requested.set()
                await trio.sleep(DISK_FULL_RETRY_S)
                continue
            except LocalError:
                self._store.deferring = False  # the batch is lost, but it was never acknowledged
                raise
            self._written_count = accepted_count
            sync_done = self._sync_done
            self._sync_done = trio.Event()
            sync_done.set()

"""What a group's buyer can do with a started job while the chain is off: fetch its newest weights."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from ...ledger.identity_journal import open_buyer_journal
from ...p2p.store.store import memory_store
from ...protocol.errors import LocalError
from ...protocol.limits.data import STORED_MAX_BYTES
from ...protocol.ports.machine import Journal
from ...protocol.units import JobId
from ...scheduler.contract.records import PREFIX, ContractStore, StoredContract
from ...scheduler.data.service import DataService
from ..network.outage import open_without_chain
from .checkpoint import Checkpoint, computed_checkpoint


async def fetch_checkpoint(folder: Path, job: JobId) -> Checkpoint | None:
    """Download the newest computed result of a job of the identity in `folder`, if its worker has one."""
    with closing(open_buyer_journal(folder / "journal")) as journal:
        record = _read_record(journal, job)
    async with open_without_chain(folder.parent) as presence:
        store = memory_store(STORED_MAX_BYTES, presence.wire.clock)
        return await computed_checkpoint(DataService(presence.wire, store), job, record)


def _read_record(journal: Journal, job: JobId) -> StoredContract:
    if not (value := journal.get(PREFIX + job)):
        raise LocalError("has no worker on record", field="job_id", fix="try again when the chain is back")
    return ContractStore.decode(job, value)

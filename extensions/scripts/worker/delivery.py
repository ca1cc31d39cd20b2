"""Keeps a script's files on its worker until the buyer has them or gives them up.

Until then they are pinned in the blob store, even beyond its quota, and a node that they fill starts no further script.
Afterwards they are cached for a week, so that a job can continue them, and give way to anything that needs the space.
Only the node's owner, by `evict`, and the removal of the buyer's home end this sooner.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from ....common.text import size_text
from ....protocol import stored
from ....protocol.scripts import read_script_result
from ....protocol.units import JobId, NodeId, base58
from ....scheduler.contract.records import UNDELIVERED, ContractStore, StoredContract
from ....scheduler.contract.stored_script import Undelivered
from ..ports import ScriptSandbox

_ID_SHOWN = 10  # characters, with which commands find a job


@dataclass(frozen=True, slots=True)
class Delivery:
    """The results that their buyers have yet to fetch, wholly or in part."""

    records: ContractStore
    sandbox: ScriptSandbox

    def jobs(self) -> list[JobId]:
        return list(self.records.undelivered_results())

    def hold(self, job: JobId, record: StoredContract, cids: Collection[str]) -> None:
        """Keep these blobs of a job, in place of its earlier ones. Raises DiskFull."""
        self.records.journal.put(UNDELIVERED + job, stored.encode(Undelivered(tuple(cids))) if cids else b"")
        self.records.data_for(record).blobs.pin(UNDELIVERED + job, cids)

    async def confirm(self, job: JobId, *, keeps_checkpoints: bool, keeps_folder: bool) -> None:
        """Release the files that the buyer has downloaded."""
        record = self.records.of(job)
        encoded = await self.records.data_for(record).blobs.read(record.script_result) if keeps_checkpoints else None
        files = () if encoded is None else read_script_result(encoded).files
        checkpoint_cids = [entry.cid for entry in files if entry.checkpoint]
        keeps_folder = keeps_folder and record.script is not None and record.script.keeps_folder
        self.release(job, (record.script_result, *checkpoint_cids) if checkpoint_cids or keeps_folder else ())

    def release(self, job: JobId, kept_cids: Collection[str] = ()) -> None:
        """Let a result's blobs give way to others, except for `kept_cids`."""
        record = self.records.get(job)
        if record is None or not self.records.journal.get(UNDELIVERED + job):
            return
        blobs = self.records.data_for(record).blobs
        now_ms = self.records.chain.party.wire.clock.unix_ms()
        for cid in set(record.saved).difference(kept_cids):
            blobs.spare(cid, self.records.kept_until_ms())
            blobs.expire(cid, now_ms)
        self.hold(job, record, kept_cids)
        self.discard_folder(job)

    def release_removed_buyers(self) -> None:
        """Release the results of the homes that have left the network, which could never fetch them."""
        for job, (record, _) in self.records.undelivered_results().items():
            if not self.records.chain.party.wire.members.admits(NodeId(record.requester)):
                self.release(job)

    def needs_folder(self, job: JobId) -> bool:
        """Return whether a job's folder holds work that is in no result, or will do so."""
        record = self.records.get(job)
        if record is None or (script := record.script) is None:
            return False
        if script.result:
            return script.keeps_folder and bool(self.records.journal.get(UNDELIVERED + job))
        return bool(script.starts) or self.records.holds_inputs(job)

    def discard_folder(self, job: JobId) -> None:
        """Delete a job's folder, secrets and log, unless the folder is needed."""
        if not self.needs_folder(job):
            self.sandbox.discard(job.__eq__)

    def why_no_room(self, needed_bytes: int = 1, folder_bytes: int = 1) -> str:
        """Say which results leave no such room in the store or for a script's folder, or return an empty string."""
        if not self._crowding_results(needed_bytes, folder_bytes):
            return ""
        self.release_removed_buyers()
        if not (sizes := self._crowding_results(needed_bytes, folder_bytes)):
            return ""
        job = max(sizes, key=sizes.__getitem__)
        name = base58(job)[:_ID_SHOWN]
        home = self.records.chain.party.wire.members.home_of(NodeId(self.records.of(job).requester)) or "its buyer"
        return (
            f"results that were not fetched fill its disk; the largest has {size_text(sizes[job])}, "
            f"and {home} frees it with `cyxnode job result {name} --checkpoints` or `cyxnode job discard {name}`"
        )

    def _crowding_results(self, needed_bytes: int, folder_bytes: int) -> dict[JobId, int]:
        """Return the sizes of the unfetched results, or of their kept folders, if these take the room."""
        results = self.records.undelivered_results()
        if self.records.data.store.room() >= needed_bytes:
            return self.sandbox.crowding_folders(list(filter(self.needs_folder, results)), folder_bytes)
        return {
            job: sum(self.records.data_for(record).blobs.size(cid) or 0 for cid in cids)
            for job, (record, cids) in results.items()
        }

"""Keeps a script's folder while it holds work that is in no result, and says which kept results leave no room.

The results themselves are kept like those of any job (`scheduler/contract/kept_results.py`). A script's result may
exceed the store's quota, and a node that such results fill starts no further script.
"""

from __future__ import annotations

from dataclasses import dataclass

from ....common.text import size_text
from ....protocol.units import JobId, NodeId, base58
from ....scheduler.contract.kept_results import KeptResults
from ....scheduler.contract.records import ContractStore
from ..ports import ScriptSandbox

_ID_SHOWN = 10  # characters, with which commands find a job


@dataclass(frozen=True, slots=True)
class KeptFolders:
    records: ContractStore
    sandbox: ScriptSandbox

    @property
    def kept(self) -> KeptResults:
        return KeptResults(self.records)

    def is_needed(self, job: JobId) -> bool:
        """Return whether a job's folder holds work that is in no result, or will do so."""
        record = self.records.get(job)
        if record is None or (script := record.script) is None:
            return False
        if script.result:
            return script.keeps_folder and self.kept.is_kept(job)
        return bool(script.starts) or self.records.holds_inputs(job)

    def discard(self, job: JobId) -> None:
        """Delete a job's folder, secrets and log, unless the folder is needed."""
        if not self.is_needed(job):
            self.sandbox.discard(job.__eq__)

    def why_no_room(self, needed_bytes: int = 1, folder_bytes: int = 1) -> str:
        """Say which results leave no such room in the store or for a script's folder, or return an empty string."""
        if not self._crowding_results(needed_bytes, folder_bytes):
            return ""
        for result in self.kept.results():
            self.kept.release_if_buyer_removed(result.job, result.buyer)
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
        """Return the sizes of the kept results, or of their kept folders, if these take the room."""
        sizes = {result.job: result.size_bytes for result in self.kept.results()}
        if self.records.data.store.room() >= needed_bytes:
            return self.sandbox.crowding_folders(list(filter(self.is_needed, sizes)), folder_bytes)
        return sizes

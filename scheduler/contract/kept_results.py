"""Keeps a paid result on its worker until its buyer has it or gives it up.

Until then the result is pinned in the blob store, and the node declines work that does not fit beside it. Afterwards it
is cached for a week, so that a job can continue from it, and gives way to anything that needs the space.

The buyer says so with `FilesReceived`. That message is lost if the worker is off while the buyer fetches from a juror,
so the worker also asks the chain once an hour: a buyer releases a contract's account only after it has saved the
result. The chain cannot speak for a script, whose files are downloaded after that release.

Only the node's owner, by `cyxnode evict`, and the removal of the buyer's home end this sooner.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass

import msgspec

from ...protocol import stored
from ...protocol.contract.accounts import NO_DIGEST, Contract
from ...protocol.envelope.envelope import Signed
from ...protocol.errors import DamagedRecord, DiskFull, Refusal, RemoteError
from ...protocol.messages.scripts import FilesReceived
from ...protocol.scripts import read_script_result
from ...protocol.units import JobId, NodeId
from ..wire.protocols import FILES_RECEIVED
from .records import PREFIX, UNDELIVERED, ContractStore, StoredContract, Undelivered

ADOPTED = b"results-adopted"  # Marks a journal on which `_adopt_stored` has run.


@dataclass(frozen=True, slots=True)
class KeptResult:
    job: JobId
    buyer: NodeId
    size_bytes: int


@dataclass(frozen=True, slots=True)
class KeptResults:
    """The results that this worker keeps for their buyers. All state is in `records`."""

    records: ContractStore

    def start(self) -> None:
        self.records.chain.party.wire.serve(FILES_RECEIVED, FilesReceived, self._handle_received)
        if not self.records.journal.get(ADOPTED):
            with suppress(DiskFull):  # The next start tries again.
                self._adopt_stored()

    def _adopt_stored(self) -> None:
        """Keep all results that releases up to 0.8.0 have stored, until `review` learns which of them are owed."""
        records = self.records
        for key, value in list(records.journal.items(PREFIX)):
            job = JobId(key.removeprefix(PREFIX))
            with suppress(DamagedRecord, RemoteError):  # Pruning reports a damaged record.
                record = records.decode(job, value)
                is_ours = record.worker == records.chain.party.me and record.script is None
                if is_ours and not (record.is_result_handled or records.holds_inputs(job)):
                    self._pin(job, record, self._stored_blobs(record))
        records.journal.put(ADOPTED, b"1")

    def is_kept(self, job: JobId) -> bool:
        return bool(self.records.journal.get(UNDELIVERED + job))

    def results(self) -> list[KeptResult]:
        """Return the kept results, the largest first."""
        results = []
        for job, record, cids in self.records.undelivered():
            blobs = self.records.data_for(record).blobs
            results.append(KeptResult(job, NodeId(record.requester), sum(blobs.size(cid) or 0 for cid in cids)))
        return sorted(results, key=lambda result: -result.size_bytes)

    # keeping ----------------------------------------------------------------------------------------------------------

    def keep(self, job: JobId, record: StoredContract, cids: Collection[str]) -> None:
        """Keep these blobs of a job, in place of its earlier ones. Raises DiskFull."""
        self._pin(job, record, cids)
        self.records.mark_result_handled(job)

    def _pin(self, job: JobId, record: StoredContract, cids: Collection[str]) -> None:
        self.records.journal.put(UNDELIVERED + job, stored.encode(Undelivered(tuple(cids))) if cids else b"")
        self.records.data_for(record).blobs.pin(UNDELIVERED + job, cids)

    def _stored_blobs(self, record: StoredContract) -> list[str]:
        blobs = self.records.data_for(record).blobs
        return sorted(cid for cid in record.result_blobs if blobs.size(cid) is not None)

    def keep_paid(self, contract: Contract) -> None:
        """Keep the last paid claim of a closed contract, and all its checkpoints. Raises DiskFull."""
        record = self.records.of(contract.job)
        if record.script is None and not record.is_result_handled:
            paid_claims = tuple(entry for entry in record.all_claims if entry.digest == contract.result)
            stored_cids = self._stored_blobs(msgspec.structs.replace(record, claims=paid_claims))
            self.keep(contract.job, record, () if contract.result == NO_DIGEST else stored_cids)

    async def review(self, job: JobId, record: StoredContract) -> None:
        """Keep or release the result of a contract that has ended at this worker, as the chain and the members say."""
        self.release_if_buyer_removed(job, NodeId(record.requester))
        if record.script is not None or not record.all_claims or (record.is_result_handled and not self.is_kept(job)):
            return
        if (contract := await self.records.chain.recent(job)) is None:
            # The result keeps its first week, since a job that has moved on fetches these checkpoints only at its end.
            self.keep(job, record, ())
        elif contract.closed and not record.is_result_handled:
            self.keep_paid(contract)

    # releasing --------------------------------------------------------------------------------------------------------

    async def _handle_received(self, signed: Signed[FilesReceived]) -> None:
        """Release what the buyer has downloaded or given up."""
        message = signed.message
        job = JobId(message.job)
        party = self.records.chain.party
        record = self.records.get(job)
        is_ours = record is not None and record.worker == party.me
        if record is None or not is_ours or not self.records.is_same_party(signed.sender, NodeId(record.requester)):
            raise Refusal("this node has no such job of yours", peer=signed.sender)
        if record.script is not None and not record.script.result:
            raise Refusal("the script has not ended, or has never run", peer=signed.sender)
        is_working = record.script is None and self.records.holds_inputs(job)
        if is_working and (contract := await self.records.chain.read(job)) is not None and not contract.closed:
            raise Refusal("the job has not ended; `cyxnode job cancel` ends it", peer=signed.sender)
        self.release(job, await self._remainder(record, message))
        self.records.mark_result_handled(job)  # The buyer may see the contract close before this node does.

    async def _remainder(self, record: StoredContract, message: FilesReceived) -> tuple[str, ...]:
        """Return the blobs of a script's result that its buyer leaves here for now."""
        if (script := record.script) is None:
            return ()
        encoded = await self.records.data_for(record).blobs.read(script.result) if message.keeps_checkpoints else None
        files = () if encoded is None else read_script_result(encoded).files
        checkpoint_cids = [entry.cid for entry in files if entry.checkpoint]
        is_needed = checkpoint_cids or (message.keeps_folder and script.keeps_folder)
        return (script.result, *checkpoint_cids) if is_needed else ()

    def release(self, job: JobId, remainder: Collection[str] = ()) -> None:
        """Let a result's blobs give way to others, except for the `remainder`, and tell the listeners."""
        if not self.is_kept(job) or (record := self.records.get(job)) is None:
            return
        blobs = self.records.data_for(record).blobs
        now_ms = self.records.chain.party.wire.clock.unix_ms()
        for cid in sorted(record.result_blobs.difference(remainder)):
            blobs.unspare(cid)
            blobs.spare(cid, self.records.kept_until_ms())
            blobs.expire(cid, now_ms)
        self.keep(job, record, remainder)
        for listener in self.records.release_listeners:
            listener(job)

    def release_if_buyer_removed(self, job: JobId, buyer: NodeId) -> None:
        if self.records.chain.party.wire.members.was_removed(buyer):
            self.release(job)

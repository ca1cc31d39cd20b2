"""Serves a script's log, its usage and its files so far to its buyer's home. None of that needs the chain."""

from __future__ import annotations

from dataclasses import dataclass, field

import trio
from msgspec import UNSET

from ....protocol.bounded_dict import BoundedDict
from ....protocol.envelope import codec
from ....protocol.envelope.envelope import Signed
from ....protocol.errors import CyxError, NotReady, Refusal
from ....protocol.limits import scripts as limits
from ....protocol.limits.data import FETCHED_KEPT_S
from ....protocol.messages.fields import JobMessage
from ....protocol.messages.scripts import OutputRequest, ScriptOutput, Snapshot, SnapshotRequest
from ....protocol.ports.machine import Blobs
from ....protocol.scripts import Manifest, read_script_result
from ....protocol.units import JobId, NodeId
from ....scheduler.contract.records import ContractStore, StoredContract
from ....scheduler.wire.party import Party
from ....scheduler.wire.protocols import SCRIPT_OUTPUT, SCRIPT_SNAPSHOT
from ....scheduler.wire.supervision import supervised
from ..ports import ScriptSandbox


def record_for(records: ContractStore, signed: Signed[JobMessage]) -> StoredContract:
    """Return the record of the script job that a request is about. Raises Refusal unless its buyer's home asks."""
    record = records.get(JobId(signed.message.job))
    policy = records.chain.party.policy
    if record is None or record.script is None or not policy.is_same_party(signed.sender, NodeId(record.requester)):
        raise Refusal("this node has no such script job of yours", peer=signed.sender)
    return record


async def _read_range(blobs: Blobs, cid: str, offset: int, count: int) -> bytes | None:
    """Read a blob, also beyond its end. Returns None if it is gone."""
    if (size := blobs.size(cid)) is None:
        return None
    return await blobs.read(cid, offset, min(count, size - offset)) if count and offset < size else b""


@dataclass(slots=True)
class _Collection:
    """One collection of a running script's files."""

    number: int
    is_running: bool = True
    manifest: str = ""
    failure: str = "the files could not be collected; the node's log has the cause"


@dataclass(slots=True)
class OutputServer:
    """Reads from the sandbox while a job is open, and from its result afterwards."""

    party: Party
    records: ContractStore
    sandbox: ScriptSandbox
    _collections: BoundedDict[JobId, _Collection] = field(default_factory=lambda: BoundedDict(limits.SNAPSHOTS_MAX))
    _waiters: dict[trio.CancelScope, JobId] = field(default_factory=dict)

    def start(self) -> None:
        wire = self.party.wire
        wire.serve(SCRIPT_OUTPUT, OutputRequest, self._serve_output)
        wire.serve(SCRIPT_SNAPSHOT, SnapshotRequest, self._serve_snapshot)

    def announce_end(self, job: JobId) -> None:
        """Answer the requests that wait for more of a job's output."""
        for scope, awaited_job in self._waiters.items():
            if awaited_job == job:
                scope.cancel()

    async def _serve_output(self, signed: Signed[OutputRequest]) -> ScriptOutput:
        request = signed.message
        job = JobId(request.job)
        count = limits.LOG_PIECE_BYTES if request.count is UNSET else request.count
        record = record_for(self.records, signed)
        if request.waits and not record.script_result:
            await self._wait_for_output(job, request.offset)
        usage = await self.sandbox.usage(job) if request.wants_usage else None
        record = record_for(self.records, signed)  # The script may have ended meanwhile.
        if not record.script_result:
            read = self.sandbox.read_log_times if request.reads_times else self.sandbox.read_log
            data = read(job, request.offset, count)
            environment = self.sandbox.environment(job) if request.wants_environment else UNSET
            return ScriptOutput(job, data, self.sandbox.log_bytes(job), environment=environment, usage=usage or UNSET)
        blobs = self.records.data_for(record).blobs
        if (encoded := await blobs.read(record.script_result)) is not None:
            result = read_script_result(encoded)
            cid = result.log_times if request.reads_times else result.log
            if (piece := b"" if cid is UNSET else await _read_range(blobs, cid, request.offset, count)) is not None:
                end = result.exit
                environment = result.environment if request.wants_environment else UNSET
                return ScriptOutput(
                    job, piece, result.log_bytes, record.script_result, end.code, end.failure, environment
                )
        raise Refusal("this node no longer holds the job's log", peer=signed.sender)

    async def _wait_for_output(self, job: JobId, offset: int) -> None:
        with trio.move_on_after(limits.LOG_WAIT_S) as scope:
            self._waiters[scope] = job
            try:
                await self.sandbox.wait_for_output(job, offset)
            finally:
                del self._waiters[scope]

    async def _serve_snapshot(self, signed: Signed[SnapshotRequest]) -> Snapshot:
        job = JobId(signed.message.job)
        record = record_for(self.records, signed)
        collection = self._collections.get(job)
        if collection is None or (collection.number != signed.message.number and not collection.is_running):
            if record.script_result:
                raise Refusal("the script has just ended; run the command again", peer=signed.sender)
            if record.script is None or not record.script.starts:
                raise Refusal("the script has not started, so it has no files; see `cyxnode queue`", peer=signed.sender)
            collection = self._collections[job] = _Collection(signed.message.number)
            self.party.nursery.start_soon(supervised, job, self._collect, job, record, collection)
        if collection.is_running:
            raise NotReady("the files are being collected", peer=signed.sender)
        if not collection.manifest:
            raise Refusal(collection.failure, peer=signed.sender)
        return Snapshot(job, collection.manifest)

    async def _collect(self, job: JobId, record: StoredContract, collection: _Collection) -> None:
        blobs = self.records.data_for(record).blobs
        until_ms = self.party.wire.clock.unix_ms() + round(1_000 * FETCHED_KEPT_S)
        try:
            files = await self.sandbox.snapshot(job, blobs, until_ms=until_ms)
            collection.manifest = await blobs.put(codec.encode(Manifest(files=files)), until_ms=until_ms)
            self.records.snapshots[job] = frozenset((collection.manifest, *(entry.cid for entry in files)))
        except CyxError as error:
            collection.failure = f"the files could not be collected: {error}"
        finally:
            collection.is_running = False

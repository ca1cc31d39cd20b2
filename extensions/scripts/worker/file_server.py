"""Serves chosen files of a script piece by piece, for `job sync`, and lists them for `job files`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from hashlib import sha256

import trio
from msgspec import UNSET

from ....protocol.envelope.envelope import Signed
from ....protocol.errors import DiskFull, ExecutionFailed, Refusal
from ....protocol.limits import scripts as limits
from ....protocol.messages.scripts import (
    FilePiece,
    FilePieceRequest,
    ListedFile,
    Listing,
    ListingRequest,
)
from ....protocol.scripts import ScriptResult, is_selected, path_regex, read_script_result
from ....protocol.units import JobId
from ....scheduler.contract.records import ContractStore
from ....scheduler.wire.party import Party
from ....scheduler.wire.protocols import SCRIPT_FILE, SCRIPT_LISTING
from ..ports import ScriptSandbox
from .kept_folders import KeptFolders
from .output import record_for

ReadRange = Callable[[int, int], Awaitable[bytes | None]]
_GONE = "this node no longer holds the job's files"


@dataclass(slots=True)
class FileServer:
    """Reads from a job's folder while it exists, and from its result afterwards."""

    party: Party
    records: ContractStore
    sandbox: ScriptSandbox
    folders: KeptFolders
    _listing_lock: trio.Lock = field(default_factory=trio.Lock)  # Each listing starts a process.

    def start(self) -> None:
        wire = self.party.wire
        wire.serve(SCRIPT_LISTING, ListingRequest, self._serve_listing)
        wire.serve(SCRIPT_FILE, FilePieceRequest, self._serve_piece)

    async def _result(self, job: JobId) -> ScriptResult | None:
        """Return a job's result, or None as long as its folder has the files."""
        record = self.records.get(job)
        if record is None or not record.script_result or self.folders.is_needed(job):
            return None
        if (encoded := await self.records.data_for(record).blobs.read(record.script_result)) is None:
            raise Refusal(_GONE)
        return read_script_result(encoded)

    async def _serve_listing(self, signed: Signed[ListingRequest]) -> Listing:
        job = JobId(signed.message.job)
        record = record_for(self.records, signed)
        is_final = bool(record.script_result) or not self.folders.is_needed(job)  # before the list is taken
        try:
            async with self._listing_lock:
                with trio.fail_after(limits.LISTING_MAX_S):
                    files = await self._list(job, path_regex(signed.message.patterns))
        except trio.TooSlowError:
            raise Refusal("listing the files takes too long; give simpler patterns", peer=signed.sender) from None
        archive = UNSET if (result := await self._result(job)) is None else result.archive
        is_cut_off = len(files) > limits.SYNCED_FILES_MAX
        return Listing(job, tuple(files[: limits.SYNCED_FILES_MAX]), is_final, is_cut_off, archive)

    async def _list(self, job: JobId, regex: str) -> list[ListedFile]:
        """List the selected files, the last modified first. The job may end meanwhile, and lose its folder."""
        if (result := await self._result(job)) is None:
            try:
                files = await self.sandbox.list_files(job, regex, limits.SYNCED_FILES_MAX + 1)
            except (DiskFull, ExecutionFailed) as error:
                if (result := await self._result(job)) is None:
                    raise Refusal(str(error)) from None
            else:
                if (result := await self._result(job)) is None:
                    return files
        files = []
        for entry in result.regular_files:
            await trio.lowlevel.checkpoint()
            if is_selected(entry.path, regex):
                files.append(ListedFile(entry.path, entry.size, entry.modified_ns or 0))
        return sorted(files, key=lambda file: -file.modified_ns)

    async def _serve_piece(self, signed: Signed[FilePieceRequest]) -> FilePiece:
        request = signed.message
        job = JobId(request.job)
        record = record_for(self.records, signed)
        read: ReadRange = partial(self.sandbox.read_file, job, request.path)
        if (result := await self._result(job)) is not None:
            cids = (entry.cid for entry in result.regular_files if entry.path == request.path)
            if (cid := next(cids, None)) is None:
                return FilePiece(job, None)
            blobs = self.records.data_for(record).blobs
            if (size := blobs.size(cid)) is None:
                raise Refusal(_GONE, peer=signed.sender)
            if request.offset > size:
                return FilePiece(job, b"")
            read = partial(blobs.read, cid)
        digest = await _digest(read, request.offset) if request.wants_digest else b""
        return FilePiece(job, await read(request.offset, limits.FILE_PIECE_BYTES), digest)


async def _digest(read: ReadRange, size: int) -> bytes:
    digest = sha256()
    for offset in range(0, min(size, limits.APPENDED_FILE_MAX_BYTES), limits.FILE_PIECE_BYTES):
        if not (piece := await read(offset, min(limits.FILE_PIECE_BYTES, size - offset))):
            break
        digest.update(piece)
    return digest.digest()

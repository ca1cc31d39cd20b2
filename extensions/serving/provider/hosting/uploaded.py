"""Prepares a model whose base lies in a folder of the buyer, who uploads it in place of a hub.

The files are cached like the frozen weights of that buyer's trainings, in a namespace of its own. The conversion's name
covers the buyer too. So a peer that knows the content ids can neither use the model nor find out that it is here.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager
from dataclasses import dataclass

from .....executor.limits import WEIGHTS_HEADER_MAX_BYTES
from .....protocol.envelope.cid import chunks_in
from .....protocol.errors import LocalError
from .....protocol.limits.data import FROZEN_KEPT_S
from .....protocol.limits.hosting import METADATA_MAX_BYTES
from .....protocol.messages.hosting import HostStatus, UploadedFile, UploadedModel
from .....protocol.ports.machine import BlobFile
from .....scheduler.data.service import DataService
from .preparation import Preparation, check_allowance, file_of
from .repository import Metadata, Repository

_LENGTH_BYTES = 8  # A safetensors file begins with the length of its header.


@dataclass(slots=True)
class UploadedPreparation(Preparation):
    """Gets the base model from the buyer. Its weights follow only after its headers have passed the checks."""

    @property
    def status(self) -> HostStatus:
        if self._state != "downloading":
            return super(UploadedPreparation, self).status  # A dataclass with slots cannot use a bare super().
        done_bytes = sum(self._base_upload.blobs.stored_bytes(shard.cid) for shard in self._files.shards)
        return HostStatus(state=self._state, done_bytes=done_bytes, total_bytes=self._total_bytes)

    @property
    def _files(self) -> UploadedModel:
        assert self.repository.uploaded is not None
        return self.repository.uploaded

    @property
    def _base_upload(self) -> DataService:
        return self.resources.uploads_of(self.repository)

    async def _read_metadata(self, repository: Repository) -> Metadata:
        remaining_bytes = METADATA_MAX_BYTES

        async def read_start(file: UploadedFile, count: int) -> bytes:
            nonlocal remaining_bytes
            remaining_bytes -= count
            if remaining_bytes < 0:
                problem = f"its metadata has more than {METADATA_MAX_BYTES} bytes"
                raise LocalError(problem, field="from", fix="use another model")
            blobs = self._base_upload.blobs
            await self._receive_base(file, range(chunks_in(count)))
            if (content := await blobs.read(file.cid, 0, count)) is not None:
                return content
            with file_of(blobs.lend_part(file.cid)).path.open("rb") as stream:
                return stream.read(count)

        async def read_header(shard: UploadedFile) -> bytes:
            length = int.from_bytes(await read_start(shard, _LENGTH_BYTES), "little")
            if not 0 < length <= min(WEIGHTS_HEADER_MAX_BYTES, shard.size - _LENGTH_BYTES):
                raise LocalError("its weights are not in safetensors format", field="from", fix="save it again")
            return await read_start(shard, _LENGTH_BYTES + length)

        texts = {str(name): await read_start(file, file.size) for name, file in self._files.texts.items()}
        return Metadata(texts, tuple([(await read_header(shard), shard.size) for shard in self._files.shards]))

    @asynccontextmanager
    async def _downloaded_weights(self, conversion_bytes: int) -> AsyncIterator[None]:
        blobs = self._base_upload.blobs
        shards = self._files.shards
        self._enter("waiting")
        try:
            async with self.resources.downloads:
                check_allowance(self.allowance)
                blobs.pin(b"base/" + self.key, [shard.cid for shard in shards])
                missing_bytes = sum(shard.size - blobs.stored_bytes(shard.cid) for shard in shards)
                if self.resources.data.store.room() < missing_bytes + conversion_bytes:
                    raise self._no_disk_error(conversion_bytes)
                self._enter("downloading", self.repository.weight_bytes)
                for shard in shards:
                    await self._receive_base(shard)
            yield
        finally:
            blobs.pin(b"base/" + self.key, ())

    async def _lend_weights(self) -> list[BlobFile]:
        return [file_of(await self._base_upload.blobs.lend(shard.cid)) for shard in self._files.shards]

    async def _receive_base(self, file: UploadedFile, chunks: Collection[int] | None = None) -> None:
        """Download a file or its first chunks. It then stays cached, but gives way to whatever needs its space."""
        upload = self._base_upload
        earlier_bytes = upload.blobs.stored_bytes(file.cid)
        try:
            await self._bring(upload, file.cid, file.size, chunks)
        finally:
            self.allowance.spend(max(0, upload.blobs.stored_bytes(file.cid) - earlier_bytes))
            now_ms = upload.wire.clock.unix_ms()
            upload.blobs.spare(file.cid, now_ms + round(1_000 * FROZEN_KEPT_S))
            upload.blobs.expire(file.cid, now_ms)

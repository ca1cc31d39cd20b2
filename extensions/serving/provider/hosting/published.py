"""Prepares a GGUF model that is published on the hub, and so needs no conversion.

The files are untrusted. The node reads only their bounded headers, and llama.cpp reads the rest in the sandbox.

A vision projector is optional: if the node cannot use it, the model is served for text alone.
"""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory

import structlog
import trio

from .....protocol.errors import ExecutionFailed, LocalError
from .....protocol.ports.machine import BlobFile
from ...gguf.conversion_job import ChatSettings
from ...gguf.published import quantisation_in
from ...models.gguf_files import model_shards
from ...models.hosted import HostedFiles, check_weights_fit, fit_published, with_projector
from .preparation import Preparation
from .repository import mark_used

log = structlog.get_logger()


@dataclass(slots=True)
class PublishedPreparation(Preparation):
    """The files of one published model. They are cached like the weights of a training."""

    _cids: tuple[str, ...] = ()
    _cleanup: ExitStack = field(default_factory=ExitStack)

    async def run(self) -> HostedFiles:
        registry = self.resources.registry
        data = self.resources.data
        await check_weights_fit(registry, self.repository.without_projector.weight_bytes)
        if data.weights.missing_bytes(self.repository.files) > data.store.room():
            self.repository = self.repository.without_projector
        async with self._downloaded_weights(0):
            self._enter("checking")
            blobs = await self._lend_weights()
            self._cids = tuple(data.store.resolve(file.cid) for file in self.repository.files)
            self.pin()
        paths = self._link(blobs)
        projector = paths.pop() if self.repository.has_projector else None
        try:
            if len(await trio.to_thread.run_sync(model_shards, paths[0])) != len(paths):
                raise LocalError(f"{paths[0]} is named like a shard, but is none")
        except LocalError as error:
            problem = error.message.replace(str(paths[0].parent), self.repository.name)
            raise LocalError(problem, fix="choose another tag or repository") from None
        size = await fit_published(registry, paths, quantisation_in(self.repository.files[0].path))
        files = HostedFiles(BlobFile(paths[0], blobs[0].size), None, size, ChatSettings())
        try:
            return files if projector is None else await with_projector(registry, files, paths, projector)
        except (LocalError, ExecutionFailed) as error:
            log.info("projector_not_used", model=self.repository.name, cause=str(error))
            return files

    def pin(self, *, with_base: bool = True) -> None:
        self.resources.data.store.pin(self.key, self._cids if with_base else ())

    @property
    def has_base(self) -> bool:
        return all(self.resources.data.store.size(cid) is not None for cid in self._cids)

    def discard(self) -> None:
        self.pin(with_base=False)
        for cid in self._cids:
            mark_used(self.resources.data, cid)
        self._cleanup.close()

    def _link(self, blobs: list[BlobFile]) -> list[Path]:
        """Give the blobs their published names, by which llama.cpp finds a model's other shards."""
        folder = Path(self._cleanup.enter_context(TemporaryDirectory(prefix="cyxnode-model-"))).resolve()
        paths = [folder / Path(file.path).name for file in self.repository.files]
        for path, blob in zip(paths, blobs, strict=True):
            path.symlink_to(blob.path.absolute())
        return paths

"""GGUF files, which llama.cpp runs."""

from __future__ import annotations

from pathlib import Path

import trio

from .....protocol.errors import LocalError
from ....limits import MODEL_FILE_MAX_BYTES
from ....text.model import ModelFiles, ModelManifest
from ....worker.sandbox import SandboxChoice
from ...backends.llama import LlamaInference, LlamaModel
from ...backends.llama_cpp.options import Hardware, LoadOptions, files_digest
from ..adding import ModelDraft, checked_record, context_length, known_quantisation
from ..gguf import GgufHeader, read_gguf_header
from ..gguf_files import check_projector, model_shards
from ..placement import DEFAULT_PLACEMENT, ModelPlacement
from ..record import RegisteredModel
from ..sources import AvailableModel, stat_files


def draft_gguf(
    name: str, path: Path, price: int = 0, *, context: int | None = None, projector: Path | None = None
) -> ModelDraft:
    """Build the draft of a GGUF model from its file or any of its shards, reading all its files for their digest.

    Without `context`, the file's context length is used, up to the default limit.
    """
    shards = model_shards(path)
    header = read_gguf_header(shards[0])
    location: dict[str, object] = {"path": str(shards[0])}
    if len(shards) > 1:
        location["shards"] = len(shards)
    if projector is not None:
        check_projector(projector, header)
        location["projector"] = str(projector.resolve())
    manifest = ModelManifest(
        name=name,
        kind="gguf",
        context_length=context_length(context, header.context_length),
        digest=_digest((*shards, projector) if projector else shards),
        tokenizer="model",
        quantisation=known_quantisation(header.quantisation),
    )
    return ModelDraft(checked_record(manifest, price, **location))


def _digest(paths: tuple[Path, ...]) -> bytes:
    try:
        if sum(path.stat().st_size for path in paths) > MODEL_FILE_MAX_BYTES:
            raise LocalError(f"has more than {MODEL_FILE_MAX_BYTES} bytes", field="gguf", fix="serve a smaller model")
        return files_digest(paths)
    except OSError as error:
        raise LocalError(f"{error.filename}: {error.strerror}", field="gguf", fix="correct the path") from None


class LlamaSource:
    """Loads each GGUF file into its own llama.cpp process."""

    def __init__(self, sandbox: SandboxChoice = "auto", hardware: Hardware | None = None) -> None:
        self._hardware = hardware or Hardware()
        self._sandbox = sandbox
        self._backend: LlamaInference | None = None
        self._headers: dict[str, GgufHeader] = {}

    async def probe(self, registered: RegisteredModel) -> AvailableModel:
        """Check that the file exists, and estimate its memory as its size plus a KV cache for the whole context."""
        path = registered.files[0]
        sizes, stamp = stat_files(registered.files, MODEL_FILE_MAX_BYTES)
        if self._backend is None:
            self._backend = await trio.to_thread.run_sync(LlamaInference, self._sandbox)
        if stamp not in self._headers:
            self._headers[stamp] = await trio.to_thread.run_sync(read_gguf_header, path)
        header = self._headers[stamp]
        cache_bytes = header.cache_bytes_per_token * registered.record.manifest.context_length
        return AvailableModel(
            self._backend.execution_class, sum(sizes) + cache_bytes, stamp, dimensions=header.dimensions
        )

    async def load(
        self,
        registered: RegisteredModel,
        placement: ModelPlacement = DEFAULT_PLACEMENT,
        *,
        hardware: Hardware | None = None,
        adapter: str = "",
        template: str = "",
    ) -> LlamaModel:
        """Verify the file's digest and load it."""
        availability = await self.probe(registered)
        assert self._backend is not None
        options = LoadOptions(
            hardware or self._hardware,
            shards=tuple(map(str, registered.gguf_paths[1:])),
            projector=str(registered.projector_path or ""),
            adapter=adapter,
            template=template,
        )
        return await self._backend.load(
            ModelFiles(registered.record.manifest, path=registered.record.path), availability.size, options
        )

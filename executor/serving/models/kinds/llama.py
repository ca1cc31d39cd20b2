"""GGUF files, which llama.cpp runs."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import trio

from .....protocol.bounded_dict import BoundedDict
from .....protocol.errors import LocalError
from ....limits import MODEL_FILE_MAX_BYTES, REGISTERED_MODELS_MAX
from ....text.engine_names import llama_engine
from ....text.model import ModelFiles, ModelManifest
from ....worker.sandbox import SandboxChoice
from ...backends.llama import LlamaInference, LlamaModel
from ...backends.llama_cpp.options import SEQUENCES_MAX, LoadOptions, files_digest
from ...backends.llama_cpp.template import reasoning_tags
from ...backends.placement import DEFAULT_PLACEMENT, ModelPlacement
from ..adding import ModelDraft, checked_record, context_length, known_quantisation
from ..gguf import GgufHeader, read_gguf_header
from ..gguf_files import check_projector, model_shards
from ..record import RegisteredModel
from ..sources import AvailableModel, stat_files

_GPU_BUFFER_BYTES = 512 * 1024**2  # for the intermediate results of one batch
_IMAGE_TOKENS = 1_024  # typical of a photo; the true number depends on the projector and the image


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

    def __init__(self, sandbox: SandboxChoice = "auto") -> None:
        self._sandbox = sandbox
        self._backend: LlamaInference | None = None
        self._headers = BoundedDict[str, GgufHeader](4 * REGISTERED_MODELS_MAX)

    async def probe(self, registered: RegisteredModel) -> AvailableModel:
        """Check that the file exists, and estimate its memory as its size plus a KV cache for the whole context."""
        path = registered.files[0]
        sizes, stamp = stat_files(registered.files, MODEL_FILE_MAX_BYTES)
        if stamp not in self._headers:
            self._headers[stamp] = await trio.to_thread.run_sync(read_gguf_header, path)
        availability = await self.estimate(self._headers[stamp], sum(sizes), registered.record.manifest.context_length)
        return replace(availability, stamp=stamp, image_tokens=_IMAGE_TOKENS if registered.projector_path else 0)

    async def estimate(self, header: GgufHeader, file_bytes: int, context: int) -> AvailableModel:
        """Describe a text model whose files need not exist yet."""
        if self._backend is None:
            self._backend = await trio.to_thread.run_sync(LlamaInference, self._sandbox)
        cache_bytes = header.cache_bytes_per_token * context
        sequences = 1 if header.dimensions else SEQUENCES_MAX
        uses_gpu = self._backend.supports_gpu
        return AvailableModel(
            self._backend.execution_class,
            file_bytes + cache_bytes + (_GPU_BUFFER_BYTES if uses_gpu else 0),
            stamp="",
            dimensions=header.dimensions,
            uses_gpu=uses_gpu,
            engine=llama_engine(),
            thinking=reasoning_tags(header.chat_template) is not None,
            spare_size=(sequences - 1) * cache_bytes,
            at_once=SEQUENCES_MAX,
        )

    async def load(
        self,
        registered: RegisteredModel,
        placement: ModelPlacement = DEFAULT_PLACEMENT,
        *,
        adapter: str = "",
        template: str = "",
        stop_tokens: tuple[int, ...] = (),
        verified: bool = False,
    ) -> LlamaModel:
        """Load the model with as many sequences as the placement has memory for. `LoadOptions` explains the rest."""
        availability = await self.probe(registered)
        assert self._backend is not None
        sequence_bytes = availability.spare_size // (SEQUENCES_MAX - 1)
        spare_bytes = availability.spare_size if placement.spare_bytes is None else placement.spare_bytes
        extra_sequences = min(spare_bytes, availability.spare_size) // sequence_bytes if sequence_bytes else 0
        options = LoadOptions(
            placement,
            shards=tuple(map(str, registered.gguf_paths[1:])),
            projector=str(registered.projector_path or ""),
            adapter=adapter,
            template=template,
            sequences=1 + extra_sequences,
            sequence_bytes=sequence_bytes,
            stop_tokens=stop_tokens,
            verified=verified,
        )
        files = ModelFiles(registered.record.manifest, path=registered.record.path)
        return await self._backend.load(files, availability.size + extra_sequences * sequence_bytes, options)

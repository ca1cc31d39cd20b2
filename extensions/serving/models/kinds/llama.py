"""GGUF files, which llama.cpp runs."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import trio

from .....executor.data.gguf_header import GgufHeader, read_gguf_header
from .....executor.limits import MODEL_FILE_MAX_BYTES, MODEL_RETRY_S, REGISTERED_MODELS_MAX
from .....executor.sandbox.sandbox import SandboxChoice
from .....protocol.bounded_dict import BoundedDict
from .....protocol.errors import ExecutionFailed, LocalError
from .....protocol.language_model import ModelFiles, ModelManifest
from ...backends.llama import LlamaInference, LlamaModel
from ...backends.llama_cpp.options import SEQUENCES_MAX, GpuDevice, LoadOptions, files_digest
from ...backends.llama_cpp.template import reasoning_tags
from ...backends.placement import DEFAULT_PLACEMENT, ModelPlacement
from ...text.engine_names import llama_engine
from ..adding import ModelDraft, checked_record, context_length, known_quantisation
from ..gguf_files import check_projector, model_shards
from ..record import RegisteredModel
from ..sources import AvailableModel, stat_files

_IMAGE_TOKENS = 1_024  # typical of a photo; the true number depends on the projector and the image


def draft_gguf(
    name: str, path: Path, price: int = 0, *, context: int | None = None, projector: Path | None = None
) -> ModelDraft:
    """Build the draft of a GGUF model from its file or any of its shards, reading all its files for their digest.

    Without `context`, jobs get the default context, and conversations as much of the file's own as the node can hold.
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
    if context is None and header.context_length > manifest.context_length:
        location["extends_context"] = True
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
        self._measuring = trio.Lock()
        self._measured = BoundedDict[tuple[str, int], AvailableModel](10 * REGISTERED_MODELS_MAX)
        self.measured_headers = BoundedDict[bytes, dict[int, AvailableModel]](REGISTERED_MODELS_MAX)  # by digest
        self._failures = BoundedDict[tuple[str, int], tuple[float, ExecutionFailed]](4 * REGISTERED_MODELS_MAX)

    async def probe(self, registered: RegisteredModel) -> AvailableModel:
        """Check that the files exist, and measure the model if they have changed."""
        path = registered.files[0]
        _, stamp = stat_files(registered.files, MODEL_FILE_MAX_BYTES)
        context = registered.record.manifest.context_length
        key = (stamp, context)
        if (failure := self._failures.get(key)) and trio.current_time() < failure[0] + MODEL_RETRY_S:
            raise failure[1].with_traceback(None)
        if key not in self._measured:
            header = await trio.to_thread.run_sync(read_gguf_header, path)
            try:
                (self._measured[key],) = await self.measure(path, header, (context,), _file_options(registered))
            except ExecutionFailed as error:
                self._failures[key] = (trio.current_time(), error)
                raise
        return replace(self._measured[key], stamp=stamp)

    async def measure(
        self, path: Path, header: GgufHeader, contexts: tuple[int, ...], options: LoadOptions
    ) -> list[AvailableModel]:
        """Describe a model for each context, with the memory that llama.cpp reports. Raises ExecutionFailed."""
        async with self._measuring:
            backend = await self._open_backend()
            needs = await backend.measure(str(path), contexts, options, embeds=bool(header.dimensions))
        return [
            AvailableModel(
                backend.execution_class,
                need.size,
                stamp="",
                dimensions=header.dimensions,
                uses_gpu=backend.supports_gpu,
                engine=llama_engine(),
                image_tokens=_IMAGE_TOKENS if options.projector else 0,
                thinking=reasoning_tags(header.chat_template) is not None,
                spare_size=0 if header.dimensions else (SEQUENCES_MAX - 1) * need.sequence_bytes,
                at_once=SEQUENCES_MAX,
            )
            for need in needs
        ]

    async def load(self, registered: RegisteredModel, placement: ModelPlacement = DEFAULT_PLACEMENT) -> LlamaModel:
        """Load a model of the local registry."""
        options = replace(_file_options(registered), hardware=placement)
        return await self.load_measured(registered, await self.probe(registered), options)

    async def load_measured(
        self, registered: RegisteredModel, availability: AvailableModel, options: LoadOptions
    ) -> LlamaModel:
        """Load a model with as many sequences as its hardware has memory for."""
        backend = await self._open_backend()
        sequence_bytes = availability.spare_size // (SEQUENCES_MAX - 1)
        spare_bytes = availability.spare_size if options.hardware.spare_bytes is None else options.hardware.spare_bytes
        extra_sequences = min(spare_bytes, availability.spare_size) // sequence_bytes if sequence_bytes else 0
        files = ModelFiles(registered.record.manifest, path=registered.record.path)
        size = availability.size + extra_sequences * sequence_bytes
        return await backend.load(files, size, replace(options, sequences=1 + extra_sequences))

    async def supports_gpu(self) -> bool:
        return (await self._open_backend()).supports_gpu

    async def devices(self, hardware: ModelPlacement) -> tuple[GpuDevice, ...]:
        """Return the GPUs that llama.cpp finds."""
        return await (await self._open_backend()).devices(hardware)

    async def _open_backend(self) -> LlamaInference:
        if self._backend is None:
            self._backend = await trio.to_thread.run_sync(LlamaInference, self._sandbox)
        return self._backend


def _file_options(registered: RegisteredModel) -> LoadOptions:
    shards = tuple(map(str, registered.gguf_paths[1:]))
    return LoadOptions(shards=shards, projector=str(registered.projector_path or ""))

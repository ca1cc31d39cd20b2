"""The registry entries of models that buyers request: their size, and a process of their own for each adapter."""

from __future__ import annotations

from dataclasses import dataclass, replace
from hashlib import sha256
from pathlib import Path

import trio
from msgspec import structs

from ....protocol.errors import ExecutionFailed, LocalError
from ....protocol.inference import InferTask, TokensGenerated
from ....protocol.limits.compute import MODEL_NAME_MAX_CHARS
from ....protocol.limits.hosting import HOSTED_CONTEXTS
from ....protocol.ports.machine import BlobFile
from ...gguf.conversion import SERVED_QUANTISATIONS, ChatSettings, ConversionReport
from ...gguf.shards import shard_names
from ...limits import MODEL_FILE_MAX_BYTES, MODEL_TEST_TOKENS
from ...text.model import ModelManifest
from ..backends.placement import DEFAULT_PLACEMENT, ModelPlacement
from .adding import checked_record, known_quantisation
from .gguf import GgufHeader, read_gguf_header
from .kinds.llama import LlamaSource
from .record import RegisteredModel
from .registry import ModelRegistry
from .served import ServedModel
from .session import Speed
from .sources import AvailableModel, ModelHandle


@dataclass(frozen=True, slots=True)
class ModelSize:
    """A quantisation and context for a model, with the disk space and memory that it then takes."""

    quantisation: str
    context: int
    file_bytes: int
    availability: AvailableModel


@dataclass(frozen=True, slots=True)
class HostedFiles:
    """A converted base model and adapter, which the blob store has verified."""

    base: BlobFile
    adapter: BlobFile | None
    size: ModelSize
    chat: ChatSettings


@dataclass(frozen=True, slots=True)
class _HostedSource:
    llama: LlamaSource
    files: HostedFiles

    async def probe(self, registered: RegisteredModel) -> AvailableModel:
        return self.files.size.availability

    async def load(self, registered: RegisteredModel, placement: ModelPlacement = DEFAULT_PLACEMENT) -> ModelHandle:
        """Load the model. An error goes to the buyer, so it names none of the owner's paths."""
        try:
            return await self._load(registered, placement)
        except ExecutionFailed as error:
            if template_problem := str(error).partition("common_chat_templates_init: ")[2]:
                problem = f"llama.cpp cannot read its chat template: {template_problem}"
                raise LocalError(problem, fix="correct or simplify chat_template.jinja") from None
            message, fix = (
                text.replace(registered.record.path, "the model").replace(f"{registered.folder.absolute()}/", "")
                for text in (error.message, error.fix)
            )
            raise ExecutionFailed(message, fix=fix) from None

    async def _load(self, registered: RegisteredModel, placement: ModelPlacement) -> ModelHandle:
        files = self.files
        return await self.llama.load(
            registered,
            placement,
            adapter=str(files.adapter.path.absolute()) if files.adapter else "",
            template=files.chat.template,
            stop_tokens=files.chat.stop_tokens,
            verified=True,
        )


async def fit_model(
    registry: ModelRegistry, header_path: Path, plan: ConversionReport, adapter_bytes: int
) -> ModelSize:
    """Return the most accurate quantisation that fits the idle device, or the smallest if RAM can hold the rest.

    `header_path` has the model's GGUF header. Raises LocalError.
    """
    fix = "choose a smaller model, or a node with more memory"
    header = await trio.to_thread.run_sync(read_gguf_header, header_path)
    header = replace(header, chat_template=plan.chat.template or header.chat_template)
    size = None
    for quantisation, file_bytes in zip(SERVED_QUANTISATIONS, plan.sizes, strict=False):
        for max_context in HOSTED_CONTEXTS if file_bytes <= MODEL_FILE_MAX_BYTES else ():
            context = min(max_context, header.context_length)
            availability = await _llama(registry).estimate(header, file_bytes + adapter_bytes, context)
            # Without an engine, the model joins no pool of jurors and is sold only in conversations.
            size = ModelSize(quantisation, context, file_bytes, replace(availability, engine=""))
            if registry.loaded_models.fits_device(availability):
                return size
    if size is None:
        raise LocalError(f"its file would have more than {MODEL_FILE_MAX_BYTES} bytes", field="from", fix=fix)
    try:
        registry.loaded_models.check(size.availability)
    except ExecutionFailed as error:
        raise LocalError(f"even in {size.quantisation}, {error}", field="from", fix=fix) from None
    return size


async def check_weights_fit(registry: ModelRegistry, weight_bytes: int) -> None:
    """Raise LocalError if a published model is too large even without a context, so that it is not downloaded."""
    fix = "choose a smaller quantisation, or a node with more memory"
    if weight_bytes > MODEL_FILE_MAX_BYTES:
        raise LocalError(f"it has more than {MODEL_FILE_MAX_BYTES} bytes", fix=fix)
    try:
        registry.loaded_models.check(await _llama(registry).estimate(GgufHeader("", 0, 0, 0), weight_bytes, 0))
    except ExecutionFailed as error:
        raise LocalError(error.message, fix=fix) from None


async def fit_published(registry: ModelRegistry, paths: list[Path], quantisation: str) -> ModelSize:
    """Return the context with which a published model's shards fit the idle device. Raises LocalError."""
    header = await trio.to_thread.run_sync(read_gguf_header, paths[0])
    file_bytes = sum(path.stat().st_size for path in paths)
    for max_context in HOSTED_CONTEXTS:
        context = min(max_context, header.context_length or max_context)
        availability = await _llama(registry).estimate(header, file_bytes, context)
        if registry.loaded_models.fits_device(availability):
            break
    try:
        registry.loaded_models.check(availability)
    except ExecutionFailed as error:
        raise LocalError(error.message, fix="choose a smaller quantisation, or a node with more memory") from None
    quantisation = known_quantisation(quantisation.removeprefix("UD-") or header.quantisation)
    return ModelSize(quantisation, context, file_bytes, replace(availability, engine=""))


def hosted_entry(registry: ModelRegistry, repository: str, key: bytes, files: HostedFiles) -> ServedModel:
    """Return an entry for `ModelRegistry.hosting`. Its id covers `key`, so two keys never share a process."""
    manifest = ModelManifest(
        name=repository.lstrip("_.-/")[:MODEL_NAME_MAX_CHARS],
        kind="gguf",
        digest=sha256(key + files.base.path.resolve().name.encode()).digest(),
        tokenizer="model",
        quantisation=files.size.quantisation,
        context_length=files.size.context,
    )
    location: dict[str, object] = {"path": str(files.base.path.absolute())}
    if (shard_count := len(shard_names(files.base.path.name))) > 1:
        location["shards"] = shard_count
    record = checked_record(manifest, 0, **location)
    registered = RegisteredModel(record, files.base.path.parent)
    source = _HostedSource(_llama(registry), files)
    return ServedModel(registered, Speed(record), files.size.availability, reason="", source=source)


async def warm_up(registry: ModelRegistry, entry: ServedModel) -> None:
    """Load a hosted model and measure the throughput that sets its price, unless other work leaves it no room."""
    loaded_models = registry.loaded_models
    if entry.availability is None or loaded_models.is_paused or not loaded_models.fits(entry):
        return
    dimensions = entry.availability.dimensions
    task = InferTask(prompts=("1, 2, 3, 4, 5,",), plain=not dimensions, dimensions=dimensions)
    is_measured = bool(entry.speed.tokens_per_s_micro)
    async with loaded_models.use(entry):
        for tokens in (2, MODEL_TEST_TOKENS):  # The first response also pages in the weights and compiles kernels.
            async with registry.session(entry.registered.id, structs.replace(task, num_predict=tokens)) as session:
                (response,) = await session.generate(_discard)
            if is_measured:
                return
    entry.speed.measure(response)


async def _discard(event: TokensGenerated) -> None:
    await trio.lowlevel.checkpoint()


def _llama(registry: ModelRegistry) -> LlamaSource:
    source = registry.source_of("gguf")
    assert isinstance(source, LlamaSource)
    return source

"""The files of the models that buyers request, their size and their first load."""

from __future__ import annotations

import os
from dataclasses import dataclass, replace
from hashlib import sha256
from pathlib import Path

import trio

from ....executor.data.gguf_header import read_gguf_header
from ....executor.limits import MODEL_FILE_MAX_BYTES, MODEL_TEST_TOKENS
from ....protocol.errors import ExecutionFailed, LocalError
from ....protocol.inference import InferTask, TokensGenerated
from ....protocol.limits.hosting import HOSTED_CONTEXT_USUAL
from ....protocol.ports.machine import BlobFile
from ..gguf.conversion_job import SERVED_QUANTISATIONS, ChatSettings, ConversionReport
from ..gguf.location import K_QUANTS
from .adding import known_quantisation
from .gguf_files import check_projector
from .kinds.llama import LlamaSource
from .memory import check_fits_budget
from .registry import ModelRegistry
from .served import ServedModel
from .sizing import choose_size, size_of_files
from .sources import ModelSize

_TRIALS = (("1, 2,", 5), ("1, 2, 3, 4, 5,", MODEL_TEST_TOKENS))  # Each reads about as many tokens as it generates.
_TRIAL_MIN_MS = 50  # A trial that has taken this long is exact enough, and a buyer is waiting.


@dataclass(frozen=True, slots=True)
class HostedFiles:
    """A converted base model and adapter, which the blob store has verified."""

    base: BlobFile
    adapter: BlobFile | None
    size: ModelSize
    chat: ChatSettings
    projector: str = ""  # the path of a vision projector
    text_only: HostedFiles | None = None  # the same model without it, in case llama.cpp cannot load it


async def fit_model(
    registry: ModelRegistry,
    header_path: Path,
    plan: ConversionReport,
    adapter_bytes: int,
    older_sizes: dict[str, int] | None = None,
) -> ModelSize:
    """Return the most accurate quantisation that fits the idle device, or the smallest if RAM can hold the rest.

    `header_path` is a temporary file with the model's GGUF header. `older_sizes` are those of cached conversions,
    which take the place of the K-quants. Raises LocalError or ExecutionFailed.
    """
    file_sizes = dict(zip(SERVED_QUANTISATIONS, plan.sizes, strict=False))
    if older_sizes:
        file_sizes = {name: size for name, size in file_sizes.items() if name not in K_QUANTS} | older_sizes
    digest = sha256(await trio.Path(header_path).read_bytes()).digest()
    if any(size <= MODEL_FILE_MAX_BYTES for size in plan.sizes):
        os.truncate(header_path, plan.sizes[0])  # llama.cpp wants the tensors within the file. A hole takes no disk.
    return await choose_size(
        llama_source(registry), registry.loaded_models, [header_path], file_sizes, adapter_bytes, digest
    )


async def check_weights_fit(registry: ModelRegistry, weight_bytes: int) -> None:
    """Raise LocalError if a published model is too large even without a context, so that it is not downloaded."""
    fix = "choose a smaller quantisation, or a node with more memory"
    if weight_bytes > MODEL_FILE_MAX_BYTES:
        raise LocalError(f"it has more than {MODEL_FILE_MAX_BYTES} bytes", fix=fix)
    uses_gpu = await llama_source(registry).supports_gpu()
    try:
        check_fits_budget(weight_bytes, registry.loaded_models.capacity_bytes(uses_gpu=uses_gpu))
    except ExecutionFailed as error:
        raise LocalError(error.message, fix=fix) from None


async def fit_published(registry: ModelRegistry, paths: list[Path], quantisation: str) -> ModelSize:
    """Return the contexts with which a published model's shards fit the idle device. Raises LocalError."""
    header = await trio.to_thread.run_sync(read_gguf_header, paths[0])
    quantisation = known_quantisation(quantisation.removeprefix("UD-") or header.quantisation)
    return await size_of_files(llama_source(registry), registry.loaded_models, paths, quantisation)


async def with_projector(
    registry: ModelRegistry, files: HostedFiles, paths: list[Path], projector: Path
) -> HostedFiles:
    """Add a vision projector to a published model's shards.

    Raises LocalError if it is none, or if it would push the model off its device or below the usual context.
    """
    text_size = files.size
    await trio.to_thread.run_sync(check_projector, projector, text_size.header)
    llama = llama_source(registry)
    size = await size_of_files(llama, registry.loaded_models, paths, text_size.quantisation, str(projector))
    needed_context = min(max(text_size.contexts), HOSTED_CONTEXT_USUAL)
    if size.limit_bytes != text_size.limit_bytes or max(size.contexts) < needed_context:
        raise LocalError("does not fit into the memory beside the model", field="mmproj", fix="leave it out")
    return replace(files, size=size, projector=str(projector), text_only=files)


async def warm_up(registry: ModelRegistry, entry: ServedModel) -> None:
    """Load a hosted model and measure the throughput that sets its price, unless other work leaves it no room."""
    loaded_models = registry.loaded_models
    if entry.availability is None or loaded_models.is_paused or not loaded_models.fits(entry.process):
        return
    await registry.unload_idle()  # ends a process that the model's own has replaced
    async with loaded_models.use(entry.process):
        pass  # A session would wait only for a limited time.
    dimensions = entry.availability.dimensions
    for prompt, tokens in _TRIALS:
        task = InferTask(prompts=(prompt,), plain=not dimensions, dimensions=dimensions, num_predict=tokens)
        async with registry.session(entry.registered.id, task) as session:
            (response,) = await session.generate(_discard)
        # The first response of a GPU includes compiling kernels, and that of an embedding model reading its weights.
        if not (entry.availability.uses_gpu or dimensions) and response.compute_ms >= _TRIAL_MIN_MS:
            break
    entry.speed.measure(response)


async def _discard(event: TokensGenerated) -> None:
    await trio.lowlevel.checkpoint()


def llama_source(registry: ModelRegistry) -> LlamaSource:
    source = registry.source_of("gguf")
    assert isinstance(source, LlamaSource)
    return source

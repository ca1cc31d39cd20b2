"""Chooses the quantisation and the context of a GGUF model, whether its owner has added it or a buyer requests it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

import trio

from ....executor.data.gguf_header import GgufHeader, read_gguf_header
from ....executor.limits import MODEL_FILE_MAX_BYTES, MODEL_VRAM_HEADROOM_BYTES
from ....protocol.errors import ExecutionFailed, LocalError
from ....protocol.limits.hosting import HOSTED_CONTEXT_MIN, HOSTED_CONTEXT_USUAL
from ..backends.llama_cpp.options import LoadOptions
from .kinds.llama import LlamaSource
from .loaded import LoadedModels
from .sources import AvailableModel, ModelSize, stat_files

_FIX = "choose a smaller model, or a node with more memory"
_ADAPTER_SHARE = 0.06  # of the weights, always left for adapters, so that they and their base get the same size
_LONG_CONTEXT_RAM_SHARE = 0.25  # of the models' RAM. A KV cache takes all its pages at once, however short the chat.


def contexts_with_room(size: ModelSize, models: LoadedModels) -> list[int]:
    """Return the contexts that can run beside the node's current work: entirely on the GPU, if any does."""
    sizes = {context: model.enlarged(size.adapter_bytes) for context, model in size.contexts.items()}
    contexts = [context for context, model in sizes.items() if models.has_room_for(model)]
    return [context for context in contexts if models.has_vram_for(sizes[context])] or contexts


def context_steps(header: GgufHeader) -> tuple[int, ...]:
    """Return the contexts to choose from: four in each doubling, and then the model's own."""
    # An embedding model reads its context in one batch, whose buffers grow with its square.
    longest = min(header.context_length, HOSTED_CONTEXT_USUAL) if header.dimensions else header.context_length
    steps = (quarters * HOSTED_CONTEXT_MIN * 2**power // 4 for power in range(9) for quarters in range(4, 8))
    return (*(step for step in steps if step < longest), longest or HOSTED_CONTEXT_MIN)


async def choose_size(
    llama: LlamaSource,
    models: LoadedModels,
    paths: Sequence[Path],
    file_sizes: Mapping[str, int],
    adapter_bytes: int,
    header_digest: bytes = b"",
    projector: str = "",
) -> ModelSize:
    """Return the first quantisation of `file_sizes` that fits the idle device, or the last if RAM can hold the rest.

    Its contexts are those that fit that device too. On a CPU, what one needs beyond the shortest may take only a
    quarter of the memory for models.

    `paths` are the shards of the first, whose weights are not read. A model with a `header_digest` is measured
    only once. Raises LocalError or ExecutionFailed.
    """
    allowed_sizes = {name: size for name, size in file_sizes.items() if size <= MODEL_FILE_MAX_BYTES}
    if not allowed_sizes:
        raise LocalError(f"its file would have more than {MODEL_FILE_MAX_BYTES} bytes", field="from", fix=_FIX)
    header = await trio.to_thread.run_sync(read_gguf_header, paths[0])
    measured_bytes = next(iter(file_sizes.values()))
    measured = llama.measured_headers.get(header_digest) or await _measure(llama, paths, header, projector)
    if header_digest:
        llama.measured_headers[header_digest] = measured
    shortest = measured[min(measured)]
    vram_bytes = await _idle_vram(llama, models) if shortest.uses_gpu else 0
    limit_bytes = vram_bytes or models.ram_budget_bytes
    for quantisation, file_bytes in allowed_sizes.items():
        reserve_bytes = max(adapter_bytes, round(_ADAPTER_SHARE * file_bytes))
        contexts = {
            context: model.enlarged(file_bytes - measured_bytes)
            for context, model in measured.items()
            if model.size + file_bytes - measured_bytes + reserve_bytes <= limit_bytes
            and (vram_bytes or model.size - shortest.size <= _LONG_CONTEXT_RAM_SHARE * limit_bytes)
        }
        if contexts:
            return ModelSize(quantisation, file_bytes, contexts, reserve_bytes, limit_bytes, header)
    smallest = shortest.enlarged(file_bytes - measured_bytes)
    try:
        models.check(smallest.enlarged(adapter_bytes))
    except ExecutionFailed as error:
        raise LocalError(f"even in {quantisation}, {error}", field="from", fix=_FIX) from None
    limit_bytes = models.capacity_bytes(uses_gpu=smallest.uses_gpu)
    return ModelSize(quantisation, file_bytes, {min(measured): smallest}, adapter_bytes, limit_bytes, header)


async def size_of_files(
    llama: LlamaSource, models: LoadedModels, paths: Sequence[Path], quantisation: str = "", projector: str = ""
) -> ModelSize:
    """Return the size of a model whose GGUF shards are finished. Raises LocalError or ExecutionFailed."""
    file_sizes, _ = stat_files(tuple(paths), MODEL_FILE_MAX_BYTES)
    return await choose_size(llama, models, paths, {quantisation: sum(file_sizes)}, 0, projector=projector)


async def _measure(
    llama: LlamaSource, paths: Sequence[Path], header: GgufHeader, projector: str
) -> dict[int, AvailableModel]:
    """Measure a model for each context. An error goes to the buyer, so it names none of the owner's paths."""
    contexts = context_steps(header)
    path, *shards = (path.absolute() for path in paths)
    options = LoadOptions(shards=tuple(map(str, shards)), projector=projector)
    try:
        measured = await llama.measure(path, header, contexts, options)
    except ExecutionFailed as error:
        message = error.message.replace(str(path), "the model").replace(f"{path.parent}/", "")
        raise ExecutionFailed(message, fix=error.fix) from None
    return dict(zip(contexts, measured, strict=True))


async def _idle_vram(llama: LlamaSource, models: LoadedModels) -> int:
    """Return the VRAM that one model can have, or 0 without a GPU."""
    if models.has_gpu_slot:
        return models.device_bytes
    # Only llama.cpp knows a GPU that jobs cannot use. Its models also count against the RAM budget.
    gpus = await llama.devices(models.hardware) if models.hardware.gpu else ()
    return min(models.ram_budget_bytes, sum(max(0, gpu.total_bytes - 2 * MODEL_VRAM_HEADROOM_BYTES) for gpu in gpus))

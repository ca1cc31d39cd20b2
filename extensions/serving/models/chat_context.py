"""Gives the chats of a registered GGUF model a longer context than its id names.

The id names one context for all nodes, so that they can verify each other's jobs whatever their memory. A conversation
has no jury, so it can use what this node's device has room for.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

import trio

from ....executor.data.gguf_header import read_gguf_header
from ....protocol.errors import ExecutionFailed
from .kinds.llama import LlamaSource
from .loaded import LoadedModels
from .record import RegisteredModel
from .served import ServedModel
from .sizing import idle_vram
from .sources import AvailableModel

_EXTRA_MEMORY_SHARE = 0.25  # of the device. The rest is left for other models, concurrent requests and jobs.


async def with_chat_context(
    llama: LlamaSource, models: LoadedModels, entry: ServedModel, shortest: AvailableModel
) -> AvailableModel:
    """Return the model with the longest context that fits beside the current work. A loaded model keeps its own."""
    if not entry.context_choices or entry.context_choices[0].stamp != shortest.stamp:
        entry.context_choices = await _context_choices(llama, models, entry.registered, shortest)
    if (entry.loaded or entry.users) and entry.availability and entry.availability.stamp == shortest.stamp:
        return entry.availability
    fitting = (
        choice for choice in entry.context_choices[::-1] if models.has_room_for(choice) and models.has_vram_for(choice)
    )
    return next(fitting, shortest)


async def _context_choices(
    llama: LlamaSource, models: LoadedModels, registered: RegisteredModel, shortest: AvailableModel
) -> list[AvailableModel]:
    """Double the context up to the model's own, as long as it suits the idle device."""
    header = await trio.to_thread.run_sync(read_gguf_header, registered.files[0])
    context = registered.record.manifest.context_length
    choices = [shortest]
    with suppress(ExecutionFailed):  # A context that cannot be measured must not withdraw the shorter ones.
        device_bytes = (await idle_vram(llama, models) if shortest.uses_gpu else 0) or models.ram_budget_bytes
        limit_bytes = min(device_bytes, shortest.size + _EXTRA_MEMORY_SHARE * device_bytes)
        while context < header.context_length:
            context = min(2 * context, header.context_length)
            choice = await llama.probe(registered.with_context(context))
            if choice.size > limit_bytes:
                break
            choices.append(replace(choice, chat_context=context))
    return choices

"""Gives the chats of a registered GGUF model a longer context than its id names.

The id names one context for all nodes, so that they can verify each other's jobs whatever their memory. A conversation
has no jury, so it gets the context that the same file would get on demand (`sizing.py`).
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

from ....protocol.errors import ExecutionFailed, LocalError
from .kinds.llama import LlamaSource
from .loaded import LoadedModels
from .served import ServedModel
from .sizing import contexts_with_room, size_of_files
from .sources import AvailableModel


async def with_chat_context(
    llama: LlamaSource, models: LoadedModels, entry: ServedModel, shortest: AvailableModel
) -> AvailableModel:
    """Return the model with the longest context that fits beside the current work. A loaded model keeps its own."""
    if entry.availability is None or entry.availability.stamp != shortest.stamp:
        entry.model_size = None
        with suppress(ExecutionFailed, LocalError):  # A context that cannot be measured must not withdraw the model.
            registered = entry.registered
            projector = str(registered.projector_path or "")
            entry.model_size = await size_of_files(llama, models, registered.gguf_paths, projector=projector)
    elif entry.loaded or entry.users:
        return entry.availability
    if entry.model_size is None or not (contexts := contexts_with_room(entry.model_size, models)):
        return shortest
    return replace(entry.model_size.contexts[max(contexts)], stamp=shortest.stamp, chat_context=max(contexts))

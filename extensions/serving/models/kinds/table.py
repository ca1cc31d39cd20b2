"""The table of inference back ends. A new one is a module, an entry here, and a name in `protocol/inference.py`."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from .....executor.sandbox.sandbox import SandboxChoice
from .....protocol.inference import ModelKind
from ...gguf.location import is_server
from ..adding import ModelDraft
from ..sources import ModelSource, TorchRunner
from .captured import TorchSource
from .llama import LlamaSource
from .ollama import OllamaSource
from .server import ServerSource, draft_server


class Drafter(Protocol):
    """Makes the record of a model from the SOURCE of `models add --from`."""

    async def __call__(self, name: str, source: str, price: int, /, *, context: int | None) -> ModelDraft: ...


@dataclass(frozen=True, slots=True)
class Backend:
    """How models of one kind are loaded and added. `models add --from` uses the first back end that `accepts` its
    SOURCE, and converts any other SOURCE to GGUF."""

    open: Callable[[TorchRunner | None, SandboxChoice], ModelSource]
    needs_runner: bool = False  # whether `open` needs sandboxed torch workers; otherwise it may get None
    accepts: Callable[[str], bool] = lambda source: False
    draft: Drafter | None = None


def _torch_source(runner: TorchRunner | None, _: SandboxChoice) -> ModelSource:
    assert runner is not None
    return TorchSource(runner)


BACKENDS: dict[ModelKind, Backend] = {
    "torch": Backend(_torch_source, needs_runner=True),
    "gguf": Backend(lambda _, sandbox: LlamaSource(sandbox)),
    "ollama": Backend(lambda *_: OllamaSource()),
    "server": Backend(lambda *_: ServerSource(), accepts=is_server, draft=draft_server),
}


def drafter_for(source: str) -> Drafter | None:
    return next((backend.draft for backend in BACKENDS.values() if backend.accepts(source)), None)

"""Opens a running node's registry of language models, and sets their memory budget."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import psutil
import structlog
import trio

from ..executor.serving.models.kinds.table import BACKENDS
from ..executor.serving.models.registry import ModelRegistry, open_registry
from ..executor.worker.runner import ProcessRunner
from ..executor.worker.sandbox import SandboxChoice
from ..protocol.limits.shared import MICRO
from .legacy.models import migrate_models

MODELS_MEMORY_PPM = 250_000
"""The default share of the machine's RAM for loaded models, in parts per million."""
_log = structlog.get_logger()


def memory_budget(limit_mib: int | None) -> int:
    """Return the bytes that all loaded models may use together."""
    if limit_mib is not None:
        return limit_mib * 1024**2
    return int(psutil.virtual_memory().total) * MODELS_MEMORY_PPM // MICRO


@asynccontextmanager
async def open_models(
    runner: ProcessRunner, folders: list[Path], budget: int, sandbox: SandboxChoice = "auto"
) -> AsyncIterator[ModelRegistry]:
    """Open a node's model registry, after migrating any records of release 0.1.0."""
    for path, reason in (await trio.to_thread.run_sync(migrate_models, folders)).items():
        _log.warning("a model is not served", record=str(path), reason=reason)
    sources = {kind: backend.open(runner, sandbox) for kind, backend in BACKENDS.items()}
    async with open_registry(folders, sources, budget=budget, ahead=True) as registry:
        yield registry

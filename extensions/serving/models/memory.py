"""Pure functions that choose which loaded models to evict.

Models in use stay. The others are evicted least recently used first, and only as far as necessary.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from ....executor.limits import SMALL_MODEL_BYTES
from ....protocol.errors import ExecutionFailed


@dataclass(frozen=True, slots=True)
class LoadedModel:
    """The memory use of the loaded model at `index`.

    `users` counts its open sessions, and `used_s` is when it was last used or loaded.
    """

    index: int
    size: int
    users: int
    used_s: float


def check_fits_budget(size: int, budget: int) -> None:
    """Raise ExecutionFailed if a model of `size` bytes exceeds the whole budget."""
    if size > budget:
        raise ExecutionFailed(
            f"it needs {mebibytes(size)} MiB, but the memory limit for all models is {mebibytes(budget)} MiB "
            "(--models-memory)"
        )


def choose_evictions(size: int, budget: int, models: Iterable[LoadedModel]) -> tuple[int, ...] | None:
    """Return the indices of the models to evict, in order, to fit `size` bytes, or None if those in use prevent it."""
    loaded = tuple(models)
    excess = size + sum(model.size for model in loaded) - budget
    evictions = []
    for model in sorted(loaded, key=lambda model: model.used_s):
        if excess <= 0:
            break
        if not model.users and model.size:
            evictions.append(model.index)
            excess -= model.size
    return tuple(evictions) if excess <= 0 else None


def vram_share(size: int, limit_bytes: int, used_bytes: int) -> int:
    """Return the VRAM for a model of `size` bytes, when other models use `used_bytes` of the limit.

    A small model evicts no other from the GPU, or embeddings and a chat would take turns at loading. A small share
    would hold little more than the driver's own buffers.
    """
    if size <= limit_bytes - used_bytes:
        return size
    share = min(size, limit_bytes)
    return share if share > SMALL_MODEL_BYTES else 0


def idle(models: Iterable[LoadedModel], now_s: float, timeout_s: float) -> tuple[int, ...]:
    """Return the indices of the models that have been unused for `timeout_s`."""
    return tuple(model.index for model in models if not model.users and now_s - model.used_s >= timeout_s)


def mebibytes(size: int) -> int:
    """Convert bytes to MiB, rounding up so that a small model is not shown as 0."""
    return -(-size // 1024**2)

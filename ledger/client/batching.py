"""Merges the reads that wait at the same time into one RPC call."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Generic, TypeVar

import trio

from ...protocol.errors import CyxError

K = TypeVar("K")
V = TypeVar("V")


@dataclass(slots=True)
class _Batch(Generic[K, V]):
    keys: dict[K, None]
    done: trio.Event = field(default_factory=trio.Event)
    values: dict[K, V] | None = None
    error: CyxError | None = None


class Batcher(Generic[K, V]):
    """Batches concurrent reads. The first caller runs `fetch` for all callers that join before the request is sent.

    `fetch` gets a function that closes the batch and returns its keys, and returns one value for each of them.
    Later callers start a new batch, so no caller gets a value that was read before it asked.
    """

    def __init__(self, fetch: Callable[[Callable[[], list[K]]], Awaitable[Sequence[V]]], keys_max: int) -> None:
        self._fetch = fetch
        self._keys_max = keys_max
        self._open: _Batch[K, V] | None = None

    async def get(self, keys: Sequence[K]) -> list[V]:
        """Return the values of `keys`, all from the same RPC call."""
        while True:
            batch = self._open
            if batch is None or len(batch.keys) + len(keys) > self._keys_max:
                batch = self._open = _Batch(dict.fromkeys(keys))
                await self._run(batch)
            else:
                batch.keys.update(dict.fromkeys(keys))
                await batch.done.wait()
            if batch.error is not None:
                raise batch.error
            if batch.values is not None:  # else the task that ran it was cancelled
                return [batch.values[key] for key in keys]

    async def _run(self, batch: _Batch[K, V]) -> None:
        def close() -> list[K]:
            if self._open is batch:
                self._open = None
            return list(batch.keys)

        try:
            values = await self._fetch(close)
            batch.values = dict(zip(batch.keys, values, strict=True))
        except CyxError as error:
            batch.error = error
        finally:
            close()
            batch.done.set()

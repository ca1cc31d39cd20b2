"""Assigns requests to the server's sequences, so that each chat finds its earlier tokens in the KV cache.

The choice affects only speed. The model process itself clears a sequence whose tokens belong to another salt.

Each sequence has a KV cache of its own. A shared one is smaller, but when it is full, all requests fail.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass

import trio

from .....protocol.inference import InferTask

_BLOCK_CHARS = 64
_KEPT_SHARE_MIN = 0.9  # a request that keeps less of a cached prompt counts as another chat


@dataclass(frozen=True, slots=True)
class CachedPrompt:
    """The fingerprint of a prompt: its salt, and a hash for each block of its text."""

    salt: str = ""
    blocks: tuple[int, ...] = ()

    @classmethod
    def of(cls, task: InferTask, index: int) -> CachedPrompt:
        if not task.salt or not 0 <= index < len(task.prompts):
            return cls()
        blocks = [hash(tool) for tool in task.tools or ()]
        for turn in task.dialogue(index):
            blocks += map(hash, turn.images or ())
            blocks += [
                hash(turn.text[start : start + _BLOCK_CHARS]) for start in range(0, len(turn.text), _BLOCK_CHARS)
            ]
        return cls(task.salt, tuple(blocks))

    def shared_blocks(self, other: CachedPrompt) -> int:
        """Return the length of the common prefix, which is 0 for different salts."""
        if self.salt != other.salt:
            return 0
        pairs = enumerate(zip(self.blocks, other.blocks, strict=False))
        return next((index for index, (a, b) in pairs if a != b), min(len(self.blocks), len(other.blocks)))


def choose_sequence(idle: Mapping[int, CachedPrompt], prompt: CachedPrompt) -> int:
    """Choose among idle sequences, which are given with the least recently used first.

    In order of preference: one that the prompt continues, an empty one, and the oldest one of the salt that holds the
    most. So a buyer with many chats displaces its own first.
    """
    shared = {number: prompt.shared_blocks(cached) for number, cached in idle.items()}
    continued = [number for number in idle if shared[number] >= max(1, _KEPT_SHARE_MIN * len(idle[number].blocks))]
    if continued:
        return max(continued, key=shared.__getitem__)
    if empty := [number for number, cached in idle.items() if not cached.salt]:
        return min(empty)  # llama.cpp batches neighbouring sequences best
    salts = [prompt.salt, *(cached.salt for cached in idle.values())]
    return max(idle, key=lambda number: salts.count(idle[number].salt))


class AdapterTurns:
    """Admits requests in order of arrival, and together only if they use the same adapter.

    The server cannot batch different adapters, and would let overlapping requests for one starve all others.
    """

    def __init__(self) -> None:
        self._queue = trio.StrictFIFOLock()
        self._adapter = ""
        self._ends = set[trio.Event]()

    @asynccontextmanager
    async def turn(self, adapter: str) -> AsyncIterator[None]:
        end = trio.Event()
        async with self._queue:
            while self._ends and adapter != self._adapter:
                await next(iter(self._ends)).wait()
            self._adapter = adapter
            self._ends.add(end)
        try:
            yield
        finally:
            self._ends.remove(end)
            end.set()


class SequencePool:
    """Lends sequences to requests, in order of arrival."""

    def __init__(self, count: int) -> None:
        self._idle = dict.fromkeys(range(count), CachedPrompt())
        self._available = trio.Semaphore(count)

    @asynccontextmanager
    async def reserve(self, prompt: CachedPrompt) -> AsyncIterator[int]:
        async with self._available:
            number = choose_sequence(self._idle, prompt)
            del self._idle[number]
            try:
                yield number
            finally:
                self._idle[number] = prompt

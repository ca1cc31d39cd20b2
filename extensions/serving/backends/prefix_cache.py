"""Keeps buyers out of each other's prefix cache on a model server that ignores `cache_salt`.

A cached prefix shortens the time to the first token, so a buyer could test guesses about another buyer's prompt. The
worker gives each buyer's tasks a salt of their own. A task without one is the node's own test.

- llama-server takes `cache_prompt` with each request. If that is true, the server may take the prefix from any slot, or
  from the prompts that it has saved in RAM, however old they are. See `CachedDialogues`.
- Ollama has no such option, and only unloading the model empties its cache. See `CacheOwner`.

The state belongs to the server and not to a model's record, since several records may name the same model.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import cache
from hashlib import sha256

import msgspec
import trio

from ....protocol.inference import InferTask
from ....protocol.limits.conversation import CONVERSATIONS_MAX

_EMPTY = ""


class CachedDialogues:
    """Decides which requests to one model may use llama-server's cache.

    A request that follows another buyer's never does. Once the server has had two buyers, a request must also continue
    a whole dialogue that its buyer has sent since then, because other prompts could match what the server has saved.
    """

    def __init__(self) -> None:
        self._salt = ""
        self._is_shared = False
        self._dialogues = deque[bytes](maxlen=CONVERSATIONS_MAX)

    def begin(self, task: InferTask, index: int) -> bool:
        """Note a buyer's request, and return whether it may use the cache."""
        if task.salt != self._salt:
            self._is_shared = bool(self._salt)
            self._salt = task.salt
            self._dialogues.clear()
            return False
        return not self._is_shared or not set(self._dialogues).isdisjoint(_prefix_digests(task, index))

    def finish(self, task: InferTask, index: int) -> None:
        """Note that the server has read a whole dialogue."""
        if task.salt == self._salt:
            self._dialogues.append(_prefix_digests(task, index)[-1])


def _prefix_digests(task: InferTask, index: int) -> list[bytes]:
    """Return a digest of a prompt's dialogue up to each of its turns."""
    digest = sha256(msgspec.msgpack.encode((task.plain, task.tools or ())))
    digests = []
    for turn in task.dialogue(index):
        digest.update(msgspec.msgpack.encode(turn))
        digests.append(digest.digest())
    return digests


class CacheOwner:
    """Gives the cache of one Ollama model to one buyer at a time, in order of arrival."""

    def __init__(self) -> None:
        self._salt: str | None = None  # None while the cache may hold anybody's prompt
        self._queue = trio.StrictFIFOLock()
        self._ends = set[trio.Event]()

    def note_unloaded(self) -> None:
        """Note that the server does not have the model in memory, so that the next buyer needs no reset."""
        if not self._ends:
            self._salt = _EMPTY

    @asynccontextmanager
    async def turn(self, salt: str, reset: Callable[[], Awaitable[None]]) -> AsyncIterator[None]:
        """Run one request. If the buyer changes, wait for the running ones and call `reset` first."""
        end = trio.Event()
        async with self._queue:
            if self._salt not in (salt, _EMPTY):
                while self._ends:
                    await next(iter(self._ends)).wait()
                await reset()
            self._salt = salt
            self._ends.add(end)
        try:
            yield
        finally:
            self._ends.remove(end)
            end.set()


@cache
def cached_dialogues(url: str, model: str) -> CachedDialogues:
    """Return this process's state for a model of the server at `url`."""
    return CachedDialogues()


@cache
def cache_owner(url: str, model: str) -> CacheOwner:
    """Return this process's state for a model of the Ollama server at `url`."""
    return CacheOwner()

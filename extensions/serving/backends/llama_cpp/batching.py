"""Joins the chunks of a fast model before they leave its process.

Each report wakes the node, which costs far more than a token's bytes and takes a core from the model. So a response
sends at most one chunk per PIECE_INTERVAL_S. With a token every 20 ms, the token of 0 ms leaves at once, those of 20
and 40 ms leave at 50 ms, and those of 60 and 80 ms at 100 ms, even if the model has stalled by then.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace

from .....protocol.inference import CallDelta, TokensGenerated
from .....protocol.limits.conversation import PIECE_INTERVAL_S

Send = Callable[[TokensGenerated], None]


class ChunkBatcher:
    """Decides when the chunks of one response are sent. Its first output and its end are never held back."""

    def __init__(self, send: Send) -> None:
        self._send = send
        self._pending_chunk: TokensGenerated | None = None
        self._sent_at_s = -math.inf
        self._has_output = False

    @property
    def due_s(self) -> float:
        """The time at which `flush` must be called, which is infinite while nothing is held."""
        return math.inf if self._pending_chunk is None else self._sent_at_s + PIECE_INTERVAL_S

    def add(self, chunk: TokensGenerated, now_s: float) -> None:
        """Send a chunk, or hold it back."""
        # Without token ids, the node bills a stopped response by its chunks. Log probabilities stay with their text.
        if not chunk.tokens or chunk.logprobs:
            self.flush(now_s)
            self._send(chunk)
            return
        joined = self._pending_chunk and _join(self._pending_chunk, chunk)
        if joined is None:
            self.flush(now_s)
        self._pending_chunk = joined or replace(chunk, is_batched=True)
        is_first_output = not self._has_output and bool(chunk.text or chunk.reasoning or chunk.calls)
        self._has_output |= is_first_output
        if is_first_output or chunk.last or now_s >= self.due_s:
            self.flush(now_s)

    def flush(self, now_s: float) -> None:
        """Send what is held."""
        if self._pending_chunk is not None:
            self._send(self._pending_chunk)
            self._pending_chunk = None
            self._sent_at_s = now_s


def _join(first: TokensGenerated, second: TokensGenerated) -> TokensGenerated | None:
    """Return two chunks as one, or None if that would mix reasoning, text and calls, or two calls."""
    calls = (*first.calls, *second.calls)
    text = first.text + second.text
    reasoning = first.reasoning + second.reasoning
    if first.calls and second.calls:
        if len(calls) > 2 or calls[1].name or calls[0].index != calls[1].index:
            return None
        calls = (CallDelta(calls[0].index, calls[0].name, calls[0].arguments + calls[1].arguments),)
    if bool(text) + bool(reasoning) + bool(calls) > 1:
        return None
    tokens = first.tokens + second.tokens
    return replace(
        second, position=first.position, tokens=tokens, text=text, reasoning=reasoning, calls=calls, is_batched=True
    )


class BatchTimer:
    """Flushes the batchers of all running responses on time. One thread must call `run`."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._batchers = set[ChunkBatcher]()
        self._changed = threading.Condition()

    @contextmanager
    def batching(self, send: Send) -> Iterator[Send]:
        """Yield the function that takes a response's chunks. Nothing is held or sent after the block."""
        batcher = ChunkBatcher(send)

        def add(chunk: TokensGenerated) -> None:
            with self._changed:
                due_s = batcher.due_s
                batcher.add(chunk, self._clock())
                if batcher.due_s < due_s:
                    self._changed.notify()

        with self._changed:
            self._batchers.add(batcher)
        try:
            yield add
        finally:
            with self._changed:
                self._batchers.remove(batcher)
                batcher.flush(self._clock())

    def run(self) -> None:
        """Send held chunks when they are due, for as long as the process lives."""
        with self._changed:
            while True:
                now_s = self._clock()
                for batcher in self._batchers:
                    if batcher.due_s <= now_s:
                        batcher.flush(now_s)
                due_s = min((batcher.due_s for batcher in self._batchers), default=math.inf)
                self._changed.wait(None if due_s == math.inf else due_s - now_s)

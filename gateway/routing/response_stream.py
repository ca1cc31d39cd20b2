"""Inference requests and responses, and a text stream that ends before the first stop sequence."""

from __future__ import annotations

import secrets
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import dataclass, field
from typing import Any, Literal

import trio

from ...protocol.inference import InferTask, TokenLogprobs
from ...protocol.units import JobId, MicroCyx, NodeId


@dataclass(frozen=True, slots=True)
class InferenceRequest:
    """A task for a model, named as the client named it. The response ends before the first sequence in `stop`."""

    model: str
    task: InferTask
    stop: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class ResponseToolCall:
    """A model's call of one of the client's functions."""

    name: str
    arguments: dict[str, Any]
    id: str = field(default_factory=lambda: f"call_{secrets.token_hex(12)}")


@dataclass(frozen=True, slots=True)
class CompletedResponse:
    """A finished response. The token counts are the billed ones."""

    text: str
    prompt_tokens: int
    generated_tokens: int
    ended: Literal["end", "length", "stop"]  # at the end token, the token limit or `stop_sequence`
    stop_sequence: str
    cost: MicroCyx
    job: JobId  # the contract under which it ended
    worker: NodeId
    calls: tuple[ResponseToolCall, ...] = ()  # the tool calls that follow the text
    vectors: tuple[bytes, ...] = ()
    """One little-endian float32 embedding per input text. `ended` is 'length' if a text was truncated."""
    usd_per_cyx: float = 0.0  # the configured exchange rate, or 0
    logprobs: tuple[TokenLogprobs, ...] = ()  # includes tokens that were removed from the text
    receipt: str = ""  # the receipt's id
    signed: bytes = b""  # the worker's Answered, in its envelope
    first_text_ns: int = 0  # time.monotonic_ns() when the first text reached a `ReplyApp`, or 0


def receipt_id() -> str:
    """Return a new random receipt id."""
    return f"ans_{secrets.token_hex(12)}"


@dataclass(slots=True)
class ResponseStream:
    """A response in progress, which passes each piece of text to `on_text` once.

    Text is held back while it could be the start of a stop sequence. Any task may set `stop_requested` to end the
    response with the text received so far.
    """

    stop: tuple[str, ...]
    on_text: Callable[[str], None]
    stop_requested: trio.Event = field(default_factory=trio.Event)
    receipt: str = field(default_factory=receipt_id)  # chosen early, because a stream's headers include it
    emitted_text: str = ""
    stop_sequence: str = ""  # the one that ended the response, if any
    _pending: str = ""
    tokens: int = 0  # tokens received, or pieces of text if the worker reports no tokens
    logprobs: list[TokenLogprobs] = field(default_factory=list)  # a token's entry is added before its text is emitted
    reserve: Callable[[int], AbstractAsyncContextManager[None]] = lambda most: nullcontext()
    """Reserves a maximum cost in micro-CYX before anything is bought. Entering it may wait or raise Refused."""
    charge: Callable[[MicroCyx], None] = lambda cost: None  # called with the cost of each contributing worker

    @property
    def received_text(self) -> str:
        """The text so far, including what is held back."""
        return self.emitted_text + self._pending

    def take(self, text: str) -> None:
        """Add the next piece of generated text, and emit what cannot belong to a stop sequence."""
        if self.stop_sequence:
            return
        self._pending += text
        matches = [
            (start + len(sequence), start, sequence)
            for sequence in self.stop
            if (start := self._pending.find(sequence)) >= 0
        ]
        if matches:
            _, start, self.stop_sequence = min(matches)  # the earliest to end, however the text was split
            self._emit(start)
            self._pending = ""
            self.stop_requested.set()
        else:
            self._emit(
                len(self._pending)
                - max((_partial_match_length(self._pending, sequence) for sequence in self.stop), default=0)
            )

    def finish(self) -> None:
        """Emit the text that was held back, since no stop sequence can complete it now."""
        self._emit(len(self._pending))

    def _emit(self, count: int) -> None:
        text = self._pending[:count]
        self._pending = self._pending[count:]
        if text:
            self.emitted_text += text
            self.on_text(text)


def _partial_match_length(text: str, sequence: str) -> int:
    """Return the length of the longest suffix of `text` that is a proper prefix of `sequence`."""
    max_length = min(len(text), len(sequence) - 1)
    return next((count for count in range(max_length, 0, -1) if text.endswith(sequence[:count])), 0)

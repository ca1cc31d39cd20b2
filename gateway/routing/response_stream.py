"""An answer on its way to whoever asked. It ends before the first of the stop words, whichever pieces that comes in."""

from __future__ import annotations

import secrets
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import dataclass, field
from typing import Any, Literal

import trio

from ...protocol.inference import InferTask, Odds
from ...protocol.units import JobId, MicroCyx, NodeId


@dataclass(frozen=True, slots=True)
class InferenceRequest:
    """One prompt for one model, as its asker calls it. The answer ends before the first of the words in `stop`."""

    model: str
    task: InferTask
    stop: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class ResponseToolCall:
    """What a model asks its asker to do: a function of theirs, and its arguments."""

    name: str
    arguments: dict[str, Any]
    id: str = field(default_factory=lambda: f"call_{secrets.token_hex(12)}")


@dataclass(frozen=True, slots=True)
class CompletedResponse:
    """A whole answer. Tokens are those that were paid for."""

    text: str
    prompt_tokens: int
    generated_tokens: int
    ended: Literal["end", "length", "stop"]  # by itself, since there was no room left, or at `word`
    word: str
    cost: MicroCyx
    job: JobId  # the contract under which it ended
    worker: NodeId
    calls: tuple[ResponseToolCall, ...] = ()  # with which it ends
    vectors: tuple[bytes, ...] = ()
    """Of several texts: float32, little-endian. `ended` is 'length' when one of those was cut."""
    usd_per_cyx: float = 0.0  # as `Market` has it
    logprobs: tuple[Odds, ...] = ()  # of all tokens, also of those that are not in the text any more
    receipt: str = ""  # as `ResponseStream` has it
    signed: bytes = b""  # the worker's Answered, in its envelope
    first_text_ns: int = 0  # by time.monotonic_ns, if a `Reply` has seen any


def receipt_id() -> str:
    """A new one."""
    return f"ans_{secrets.token_hex(12)}"


@dataclass(slots=True)
class ResponseStream:
    """`hear` is told each piece of text once. `enough` may be set by anybody: then what came is the answer."""

    stop: tuple[str, ...]
    hear: Callable[[str], None]
    enough: trio.Event = field(default_factory=trio.Event)
    receipt: str = field(default_factory=receipt_id)  # known beforehand: a stream names it before it has ended
    told: str = ""
    word: str = ""  # the stop word that came
    _held: str = ""
    tokens: int = 0  # that came, or pieces from who tells no tokens
    logprobs: list[Odds] = field(default_factory=list)  # of the tokens that came; each is here before its text is told
    buying: Callable[[int], AbstractAsyncContextManager[None]] = lambda most: nullcontext()
    """Entered before anything is bought for it that may cost so many micro-CYX. May wait, or raise Refused."""
    charge: Callable[[MicroCyx], None] = lambda cost: None  # told what it cost, for each worker that had a part in it

    @property
    def whole(self) -> str:
        """With what may yet turn out to be a stop word."""
        return self.told + self._held

    def take(self, text: str) -> None:
        """The next piece, as the model wrote it."""
        if self.word:
            return
        self._held += text
        found = [(place + len(word), place, word) for word in self.stop if (place := self._held.find(word)) >= 0]
        if found:
            _, place, self.word = min(found)  # the one that is whole first, whichever pieces it comes in
            self._tell(place)
            self._held = ""
            self.enough.set()
        else:
            self._tell(len(self._held) - max((_begun(self._held, word) for word in self.stop), default=0))

    def finish(self) -> None:
        """Nothing more comes: what was held back was no stop word."""
        self._tell(len(self._held))

    def _tell(self, count: int) -> None:
        told = self._held[:count]
        self._held = self._held[count:]
        if told:
            self.told += told
            self.hear(told)


def _begun(text: str, word: str) -> int:
    """How many characters at the end of a text may be the beginning of `word`."""
    most = min(len(text), len(word) - 1)
    return next((count for count in range(most, 0, -1) if text.endswith(word[:count])), 0)

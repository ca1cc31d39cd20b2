"""The responses of a conversation as its worker signs them, and as an inference job's result stores them."""

from __future__ import annotations

from dataclasses import dataclass
from hashlib import sha256

import msgspec

from ..inference import ToolCall
from ..limits.conversation import MARKUP_TOKENS_MAX, SILENT_TOKENS_MAX


class SignedResponse(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One response, as the job's result file has it.

    `signed` is the worker's Answered envelope in hexadecimal, which covers the output's hash and the token counts.
    """

    text: str
    prompt_tokens: int
    tokens_generated: int
    stop_reason: str
    reasoning: str = ""
    tool_calls: tuple[ToolCall, ...] = ()
    signed: str


@dataclass(frozen=True, slots=True)
class ResponseOutput:
    """Everything that a response delivers."""

    text: str
    vectors: tuple[bytes, ...] = ()
    reasoning: str = ""
    calls: tuple[ToolCall, ...] = ()

    @property
    def digest(self) -> bytes:
        """The digest that `Answered` states."""
        if not (self.reasoning or self.calls):
            return sha256(self.text.encode() + b"".join(self.vectors)).digest()
        # A MessagePack array begins with a byte that no UTF-8 text begins with, so the two forms cannot collide.
        calls = [(call.name, call.arguments) for call in self.calls]
        return sha256(msgspec.msgpack.encode((self.text, self.reasoning, calls))).digest()

    @property
    def size(self) -> int:
        """The UTF-8 bytes of the text, the reasoning and the calls."""
        texts = (self.text, self.reasoning, *(call.name + call.arguments for call in self.calls))
        return sum(len(text.encode()) for text in texts)

    @property
    def max_tokens(self) -> int:
        """The most output tokens that a buyer pays for: one per byte, plus allowances for tokens without text."""
        markup_blocks = len(self.calls) + (1 if self.reasoning else 0)
        return self.size + SILENT_TOKENS_MAX + MARKUP_TOKENS_MAX * markup_blocks

"""How a message is written down: a text, calls, or both; and the events by which they grow."""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

import msgspec

from ....protocol.errors import CyxError
from ....protocol.inference import Odds
from ...routing.response_stream import CompletedResponse, ResponseToolCall
from ..reply import event
from .errors import error_body


@dataclass(slots=True)
class MessageScript:
    """One message. See `reply.Script`."""

    model: str
    name: str = field(default_factory=lambda: f"msg_{secrets.token_hex(12)}")
    media_type: str = "text/event-stream"
    _speaks: bool = False  # the block of text has begun

    def whole(self, said: CompletedResponse) -> object:
        """The object itself."""
        blocks: list[object] = [{"type": "text", "text": said.text}] if said.text or not said.calls else []
        blocks += [_use(call, call.arguments) for call in said.calls]
        return self._message(blocks, usage_of(said), **_ending(said))

    def begin(self) -> bytes:
        """The empty message. What was read is told with the end: nobody knows it before."""
        nothing = {"input_tokens": 0, "output_tokens": 0}
        return _event("message_start", message=self._message([], nothing, stop_reason=None, stop_sequence=None))

    def piece(self, text: str, logprobs: Sequence[Odds] = ()) -> bytes:
        """More text; the first has the empty block before it."""
        begun = b"" if self._speaks else _event("content_block_start", index=0, content_block=_text(""))
        self._speaks = True
        return begun + _event("content_block_delta", index=0, delta={"type": "text_delta", "text": text})

    def end(self, said: CompletedResponse) -> bytes:
        """A block for each call, why it ends, and what it has cost."""
        last = b"" if self._speaks or said.calls else self.piece("")
        last += _event("content_block_stop", index=0) if self._speaks else b""
        for index, call in enumerate(said.calls, start=int(self._speaks)):
            last += _called(call, index)
        return last + _event("message_delta", delta=_ending(said), usage=usage_of(said)) + _event("message_stop")

    def broken(self, error: CyxError) -> bytes:
        """An error that clients raise."""
        return event(error_body(error), "error")

    def _message(self, content: list[object], usage: dict[str, int], **ending: str | None) -> object:
        head = {"id": self.name, "type": "message", "role": "assistant", "model": self.model}
        return {**head, "content": content, "usage": usage, **ending}


def usage_of(said: CompletedResponse) -> dict[str, int]:
    """Tokens that were paid for."""
    return {"input_tokens": said.prompt_tokens, "output_tokens": said.generated_tokens}


def _ending(said: CompletedResponse) -> dict[str, str | None]:
    if said.calls:
        return {"stop_reason": "tool_use", "stop_sequence": None}
    reason = {"end": "end_turn", "length": "max_tokens", "stop": "stop_sequence"}[said.ended]
    return {"stop_reason": reason, "stop_sequence": said.word or None}


def _text(text: str) -> object:
    return {"type": "text", "text": text}


def _use(call: ResponseToolCall, arguments: dict[str, Any]) -> object:
    return {"type": "tool_use", "id": call.id, "name": call.name, "input": arguments}


def _called(call: ResponseToolCall, index: int) -> bytes:
    """A block of its own."""
    written = {"type": "input_json_delta", "partial_json": msgspec.json.encode(call.arguments).decode()}
    return (
        _event("content_block_start", index=index, content_block=_use(call, {}))
        + _event("content_block_delta", index=index, delta=written)
        + _event("content_block_stop", index=index)
    )


def _event(kind: str, **fields: object) -> bytes:
    return event({"type": kind, **fields}, kind)

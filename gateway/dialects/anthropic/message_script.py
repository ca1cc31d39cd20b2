"""Formats a response as an Anthropic message with text and tool-use blocks, or as its stream of events."""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

import msgspec

from ....protocol.errors import CyxError
from ....protocol.inference import TokenLogprobs
from ...routing.response_stream import CompletedResponse, ResponseToolCall
from ..reply import encode_event
from .errors import error_body


@dataclass(slots=True)
class MessageFormatter:
    """The `ResponseFormatter` for one Anthropic message."""

    model: str
    name: str = field(default_factory=lambda: f"msg_{secrets.token_hex(12)}")
    media_type: str = "text/event-stream"
    _text_started: bool = False

    def format_response(self, response: CompletedResponse) -> object:
        """Return the complete message object."""
        blocks: list[object] = [{"type": "text", "text": response.text}] if response.text or not response.calls else []
        blocks += [_tool_use_block(call, call.arguments) for call in response.calls]
        return self._message(blocks, usage_of(response), **_stop_fields(response))

    def format_start(self) -> bytes:
        """Encode the empty message. Token counts are not known yet and follow at the end."""
        empty_usage = {"input_tokens": 0, "output_tokens": 0}
        return _event("message_start", message=self._message([], empty_usage, stop_reason=None, stop_sequence=None))

    def format_delta(self, text: str, logprobs: Sequence[TokenLogprobs] = ()) -> bytes:
        """Encode a text delta, opening the text block first if necessary."""
        block_start = (
            b"" if self._text_started else _event("content_block_start", index=0, content_block=_text_block(""))
        )
        self._text_started = True
        return block_start + _event("content_block_delta", index=0, delta={"type": "text_delta", "text": text})

    def format_end(self, response: CompletedResponse) -> bytes:
        """Close the text block, and encode the tool calls, the stop reason and the token usage."""
        events = b"" if self._text_started or response.calls else self.format_delta("")
        events += _event("content_block_stop", index=0) if self._text_started else b""
        for index, call in enumerate(response.calls, start=int(self._text_started)):
            events += _tool_use_events(call, index)
        return (
            events
            + _event("message_delta", delta=_stop_fields(response), usage=usage_of(response))
            + _event("message_stop")
        )

    def format_error(self, error: CyxError) -> bytes:
        """Encode an error event, which clients raise as an exception."""
        return encode_event(error_body(error), "error")

    def _message(self, content: list[object], usage: dict[str, int], **ending: str | None) -> object:
        head = {"id": self.name, "type": "message", "role": "assistant", "model": self.model}
        return {**head, "content": content, "usage": usage, **ending}


def usage_of(response: CompletedResponse) -> dict[str, int]:
    """Return the billed token counts."""
    return {"input_tokens": response.prompt_tokens, "output_tokens": response.generated_tokens}


def _stop_fields(response: CompletedResponse) -> dict[str, str | None]:
    if response.calls:
        return {"stop_reason": "tool_use", "stop_sequence": None}
    reason = {"end": "end_turn", "length": "max_tokens", "stop": "stop_sequence"}[response.ended]
    return {"stop_reason": reason, "stop_sequence": response.stop_sequence or None}


def _text_block(text: str) -> object:
    return {"type": "text", "text": text}


def _tool_use_block(call: ResponseToolCall, arguments: dict[str, Any]) -> object:
    return {"type": "tool_use", "id": call.id, "name": call.name, "input": arguments}


def _tool_use_events(call: ResponseToolCall, index: int) -> bytes:
    """Encode the events of one tool-use block."""
    delta = {"type": "input_json_delta", "partial_json": msgspec.json.encode(call.arguments).decode()}
    return (
        _event("content_block_start", index=index, content_block=_tool_use_block(call, {}))
        + _event("content_block_delta", index=index, delta=delta)
        + _event("content_block_stop", index=index)
    )


def _event(kind: str, **fields: object) -> bytes:
    return encode_event({"type": kind, **fields}, kind)

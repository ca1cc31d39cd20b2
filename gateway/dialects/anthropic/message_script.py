"""Formats a response as an Anthropic message with thinking, text and tool-use blocks, or as its stream of events."""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

import msgspec

from ....extensions.serving.router.response_stream import CompletedResponse, ResponseDetails, ResponseToolCall
from ....protocol.errors import CyxError
from ....protocol.inference import TokenLogprobs
from ..reply import encode_event
from .errors import error_body

_SIGNATURE = "unsigned"  # clients drop a thinking block that has no signature; the gateway never checks one


@dataclass(slots=True)
class MessageFormatter:
    """The `ResponseFormatter` for one Anthropic message."""

    model: str
    name: str = field(default_factory=lambda: f"msg_{secrets.token_hex(12)}")
    media_type: str = "text/event-stream"
    _block_types: list[str] = field(default_factory=list)  # of the blocks streamed so far; the last one is still open

    def format_response(self, response: CompletedResponse) -> object:
        """Return the complete message object."""
        blocks = list[object]()
        if response.reasoning:
            blocks.append({"type": "thinking", "thinking": response.reasoning, "signature": _SIGNATURE})
        if response.text or not response.calls:
            blocks.append({"type": "text", "text": response.text})
        blocks += [_tool_use_block(call, call.arguments) for call in response.calls]
        return self._message(blocks, usage_of(response), **_stop_fields(response))

    def format_start(self, details: ResponseDetails) -> bytes:
        """Encode the empty message, with the input tokens if the worker has already counted them."""
        usage = _usage(details.prompt_tokens, details.cached_tokens, 0)
        return _event("message_start", message=self._message([], usage, stop_reason=None, stop_sequence=None))

    def format_delta(self, text: str, logprobs: Sequence[TokenLogprobs] = ()) -> bytes:
        """Encode a text delta, opening the text block first if necessary."""
        return self._open_block("text", text="") + self._block_delta("text", text)

    def format_reasoning(self, text: str) -> bytes:
        """Encode a thinking delta, opening its block first if necessary."""
        return self._open_block("thinking", thinking="", signature="") + self._block_delta("thinking", text)

    def format_keep_alive(self) -> bytes:
        """Encode a ping."""
        return _event("ping")

    def format_end(self, response: CompletedResponse) -> bytes:
        """Close the open block, and encode the tool calls, the stop reason and the token usage."""
        events = b"" if response.text or response.calls else self.format_delta("")
        events += self._close_block()
        for index, call in enumerate(response.calls, start=len(self._block_types)):
            events += _tool_use_events(call, index)
        return (
            events
            + _event("message_delta", delta=_stop_fields(response), usage=usage_of(response))
            + _event("message_stop")
        )

    def format_error(self, error: CyxError) -> bytes:
        """Encode an error event, which clients raise as an exception."""
        return encode_event(error_body(error), "error")

    def _open_block(self, block_type: str, **fields: str) -> bytes:
        """Close the open block and start one of this type, unless it already has that type."""
        if self._block_types[-1:] == [block_type]:
            return b""
        block = {"type": block_type, **fields}
        events = self._close_block() + _event("content_block_start", index=len(self._block_types), content_block=block)
        self._block_types.append(block_type)
        return events

    def _block_delta(self, name: str, text: str) -> bytes:
        delta = {"type": f"{name}_delta", name: text}
        return _event("content_block_delta", index=len(self._block_types) - 1, delta=delta)

    def _close_block(self) -> bytes:
        if not self._block_types:
            return b""
        signature = self._block_delta("signature", _SIGNATURE) if self._block_types[-1] == "thinking" else b""
        return signature + _event("content_block_stop", index=len(self._block_types) - 1)

    def _message(self, content: list[object], usage: dict[str, int], **ending: str | None) -> object:
        head = {"id": self.name, "type": "message", "role": "assistant", "model": self.model}
        return {**head, "content": content, "usage": usage, **ending}


def usage_of(response: CompletedResponse) -> dict[str, int]:
    """Return the billed token counts."""
    return _usage(response.prompt_tokens, response.details.cached_tokens, response.generated_tokens)


def _usage(prompt_tokens: int, cached_tokens: int, output_tokens: int) -> dict[str, int]:
    """Return token counts in Anthropic's form, whose clients add the cached tokens to `input_tokens`."""
    return {
        "input_tokens": max(0, prompt_tokens - cached_tokens),
        "cache_read_input_tokens": cached_tokens,
        "cache_creation_input_tokens": 0,
        "output_tokens": output_tokens,
    }


def _stop_fields(response: CompletedResponse) -> dict[str, str | None]:
    if response.calls and response.ended != "length":
        return {"stop_reason": "tool_use", "stop_sequence": None}
    reason = {"end": "end_turn", "length": "max_tokens", "stop": "stop_sequence"}[response.ended]
    return {"stop_reason": reason, "stop_sequence": response.stop_sequence or None}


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

"""Formats a message and tool calls as an object of OpenAI's Responses API, or as its stream of events."""

from __future__ import annotations

import secrets
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import count
from typing import Any

from ....protocol.errors import CyxError
from ....protocol.inference import TokenLogprobs
from ...routing.response_stream import CompletedResponse, ResponseToolCall
from ..logprobs import logprob_entries, response_logprobs
from ..reply import encode_event
from .errors import error_body
from .response_tools import ResponseTools

_STREAMED_FIELDS = {
    "function_call": ("arguments", "function_call_arguments"),
    "custom_tool_call": ("input", "custom_tool_call_input"),
}
"""For each type of tool call, the field that is streamed and the name of its events."""


@dataclass(slots=True)
class ResponsesApiFormatter:
    """The `ResponseFormatter` for the Responses API. `echoed_fields` are copied from the request to the response."""

    echoed_fields: dict[str, object]
    tools: ResponseTools
    name: str = field(default_factory=lambda: f"resp_{secrets.token_hex(16)}")
    message: str = field(default_factory=lambda: f"msg_{secrets.token_hex(16)}")
    created: int = field(default_factory=lambda: int(time.time()))
    media_type: str = "text/event-stream"
    _sequence_numbers: Iterator[int] = field(default_factory=count)
    _text_started: bool = False
    _logprobs: list[dict[str, Any]] = field(default_factory=list)

    def format_response(self, response: CompletedResponse) -> object:
        """Return the complete response object."""
        truncated = response.ended == "length"
        input_tokens = response.prompt_tokens
        output_tokens = response.generated_tokens
        usage = {
            "input_tokens": input_tokens,
            "input_tokens_details": {"cached_tokens": 0},
            "output_tokens": output_tokens,
            "output_tokens_details": {"reasoning_tokens": 0},
            "total_tokens": input_tokens + output_tokens,
        }
        self._logprobs = logprob_entries(response_logprobs(response))
        output = [self._item(response.text)] if response.text or not response.calls else []
        output += [self.tools.item_of(call) for call in response.calls]
        reason = {"reason": "max_output_tokens"} if truncated else None
        status = "incomplete" if truncated else "completed"
        return self._response(status, output=output, usage=usage, incomplete_details=reason)

    def format_start(self) -> bytes:
        """Encode the events that announce an empty response."""
        return b"".join(
            self._event(f"response.{kind}", response=self._response("in_progress"))
            for kind in ("created", "in_progress")
        )

    def format_delta(self, text: str, logprobs: Sequence[TokenLogprobs] = ()) -> bytes:
        """Encode a text delta, opening the message first if necessary."""
        opening = b""
        if not self._text_started:
            self._text_started = True
            opening = self._event("response.output_item.added", output_index=0, item=self._item(None))
            opening += self._event("response.content_part.added", **self._text_position(), part=_text_part("", []))
        token_entries = logprob_entries(logprobs)
        return opening + self._event(
            "response.output_text.delta", **self._text_position(), delta=text, logprobs=token_entries
        )

    def format_end(self, response: CompletedResponse) -> bytes:
        """Encode the closing events, which repeat the text, its content part, each item and the whole response."""
        events = b"" if self._text_started or response.calls else self.format_delta("")
        self._logprobs = logprob_entries(response_logprobs(response))
        if self._text_started:
            events += self._event(
                "response.output_text.done", **self._text_position(), text=response.text, logprobs=self._logprobs
            )
            events += self._event(
                "response.content_part.done", **self._text_position(), part=_text_part(response.text, self._logprobs)
            )
            events += self._event("response.output_item.done", output_index=0, item=self._item(response.text))
        for index, call in enumerate(response.calls, start=int(self._text_started)):
            events += self._call_events(call, index)
        kind = "response.incomplete" if response.ended == "length" else "response.completed"
        return events + self._event(kind, response=self.format_response(response))

    def format_error(self, error: CyxError) -> bytes:
        """Encode an error event, which clients raise as an exception."""
        return encode_event(error_body(error), "error")

    def _call_events(self, call: ResponseToolCall, index: int) -> bytes:
        item = self.tools.item_of(call)
        position = {"output_index": index}
        reference = {"item_id": item["id"], **position}
        started_item = item | {"status": "in_progress"}
        deltas = b""
        key, kind = _STREAMED_FIELDS.get(item["type"], ("", ""))
        added = self._event("response.output_item.added", **position, item=started_item | ({key: ""} if key else {}))
        if key:
            deltas = self._event(f"response.{kind}.delta", **reference, delta=item[key])
            deltas += self._event(f"response.{kind}.done", **reference, **{key: item[key]}, name=item["name"])
        return added + deltas + self._event("response.output_item.done", **position, item=item)

    def _event(self, kind: str, **fields: object) -> bytes:
        return encode_event({"type": kind, "sequence_number": next(self._sequence_numbers), **fields}, kind)

    def _text_position(self) -> dict[str, object]:
        return {"item_id": self.message, "output_index": 0, "content_index": 0}

    def _item(self, text: str | None) -> dict[str, Any]:
        status = "in_progress" if text is None else "completed"
        content = [] if text is None else [_text_part(text, self._logprobs)]
        return {"id": self.message, "type": "message", "status": status, "role": "assistant", "content": content}

    def _response(self, status: str, **extra_fields: object) -> dict[str, object]:
        return {
            "id": self.name,
            "object": "response",
            "created_at": self.created,
            "status": status,
            "error": None,
            "incomplete_details": None,
            "output": [],
            "previous_response_id": None,
            "store": False,
            "truncation": "disabled",
            "usage": None,
            "metadata": {},
            **self.echoed_fields,
            **extra_fields,
        }


def _text_part(text: str, logprobs: list[dict[str, Any]]) -> dict[str, Any]:
    return {"type": "output_text", "text": text, "annotations": [], "logprobs": logprobs}

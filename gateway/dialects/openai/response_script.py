"""Formats reasoning, a message and tool calls as an object of OpenAI's Responses API, or as its stream of events."""

from __future__ import annotations

import secrets
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import count
from typing import Any, Literal

from ....extensions.serving.router.response_stream import CompletedResponse, ResponseDetails, ResponseToolCall
from ....protocol.errors import CyxError
from ....protocol.inference import TokenLogprobs
from ..logprobs import logprob_entries, response_logprobs
from ..reply import encode_event
from .errors import error_body
from .response_tools import ResponseTools

_STREAMED_FIELDS = {
    "function_call": ("arguments", "function_call_arguments"),
    "custom_tool_call": ("input", "custom_tool_call_input"),
}
"""For each type of tool call, the field that is streamed and the name of its events."""


_PartType = Literal["output_text", "reasoning_text"]


@dataclass(slots=True)
class _TextItem:
    """An output item with one part of text: a message, or reasoning."""

    part_type: _PartType
    text: str = ""
    logprobs: list[dict[str, Any]] = field(default_factory=list)
    _id_suffix: str = field(default_factory=lambda: secrets.token_hex(16))

    @property
    def is_message(self) -> bool:
        return self.part_type == "output_text"

    @property
    def id(self) -> str:
        return f"{'msg' if self.is_message else 'rs'}_{self._id_suffix}"

    def format_part(self) -> dict[str, Any]:
        message_fields = {"annotations": [], "logprobs": self.logprobs} if self.is_message else {}
        return {"type": self.part_type, "text": self.text, **message_fields}

    def format_item(self, status: str = "completed") -> dict[str, Any]:
        item = {"id": self.id, "status": status, "content": [] if status == "in_progress" else [self.format_part()]}
        if self.is_message:
            return {**item, "type": "message", "role": "assistant"}
        return {**item, "type": "reasoning", "summary": []}


@dataclass(slots=True)
class ResponsesApiFormatter:
    """The `ResponseFormatter` for the Responses API. `echoed_fields` are copied from the request to the response."""

    echoed_fields: dict[str, object]
    tools: ResponseTools
    name: str = field(default_factory=lambda: f"resp_{secrets.token_hex(16)}")
    created: int = field(default_factory=lambda: int(time.time()))
    media_type: str = "text/event-stream"
    _sequence_numbers: Iterator[int] = field(default_factory=count)
    _items: list[_TextItem] = field(default_factory=list)  # those streamed so far; the last one is still open

    def format_response(self, response: CompletedResponse) -> object:
        """Return the complete response object."""
        truncated = response.ended == "length"
        input_tokens = response.prompt_tokens
        output_tokens = response.generated_tokens
        usage = {
            "input_tokens": input_tokens,
            "input_tokens_details": {"cached_tokens": response.details.cached_tokens},
            "output_tokens": output_tokens,
            "output_tokens_details": {"reasoning_tokens": response.reasoning_tokens},
            "total_tokens": input_tokens + output_tokens,
        }
        output = [item.format_item() for item in self._items or _text_items(response)]
        output += [self.tools.item_of(call) for call in response.calls]
        reason = {"reason": "max_output_tokens"} if truncated else None
        status = "incomplete" if truncated else "completed"
        return self._response(status, output=output, usage=usage, incomplete_details=reason)

    def format_start(self, details: ResponseDetails) -> bytes:
        """Encode the events that announce an empty response."""
        return b"".join(
            self._event(f"response.{kind}", response=self._response("in_progress"))
            for kind in ("created", "in_progress")
        )

    def format_delta(self, text: str, logprobs: Sequence[TokenLogprobs] = ()) -> bytes:
        """Encode a text delta, opening the message first if necessary."""
        events = self._open_item("output_text")
        token_entries = logprob_entries(logprobs)
        self._items[-1].text += text
        self._items[-1].logprobs += token_entries
        return events + self._part_event("output_text.delta", delta=text, logprobs=token_entries)

    def format_reasoning(self, text: str) -> bytes:
        """Encode a reasoning delta, opening its item first if necessary."""
        events = self._open_item("reasoning_text")
        self._items[-1].text += text
        return events + self._part_event("reasoning_text.delta", delta=text)

    def format_keep_alive(self) -> bytes:
        """Repeat that the response is in progress."""
        return self._event("response.in_progress", response=self._response("in_progress"))

    def format_end(self, response: CompletedResponse) -> bytes:
        """Encode the closing events, which repeat the text, its content part, each item and the whole response."""
        events = b"" if response.text or response.calls else self.format_delta("")
        events += self._close_item()
        for index, call in enumerate(response.calls, start=len(self._items)):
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

    def _part_event(self, kind: str, **fields: object) -> bytes:
        position = {"item_id": self._items[-1].id, "output_index": len(self._items) - 1, "content_index": 0}
        return self._event(f"response.{kind}", **position, **fields)

    def _open_item(self, part_type: _PartType) -> bytes:
        """Close the open item and start one of this type, unless it already has that type."""
        if self._items and self._items[-1].part_type == part_type:
            return b""
        item = _TextItem(part_type)
        events = self._close_item()
        events += self._event(
            "response.output_item.added", output_index=len(self._items), item=item.format_item("in_progress")
        )
        self._items.append(item)
        return events + self._part_event("content_part.added", part=item.format_part())

    def _close_item(self) -> bytes:
        if not self._items:
            return b""
        item = self._items[-1]
        logprobs = {"logprobs": item.logprobs} if item.is_message else {}
        return (
            self._part_event(f"{item.part_type}.done", text=item.text, **logprobs)
            + self._part_event("content_part.done", part=item.format_part())
            + self._event("response.output_item.done", output_index=len(self._items) - 1, item=item.format_item())
        )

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


def _text_items(response: CompletedResponse) -> list[_TextItem]:
    items = [_TextItem("reasoning_text", response.reasoning)] if response.reasoning else []
    if response.text or not response.calls:
        items.append(_TextItem("output_text", response.text, logprob_entries(response_logprobs(response))))
    return items

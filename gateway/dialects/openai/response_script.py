"""How a response is written down: a message, a call, or both; and all the events by which they grow."""

from __future__ import annotations

import secrets
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import count
from typing import Any

from ....protocol.errors import CyxError
from ....protocol.inference import Odds
from ...routing.response_stream import CompletedResponse, ResponseToolCall
from ..logprobs import beside, entries
from ..reply import event
from .errors import error_body
from .response_tools import ResponseTools

_GROWING = {
    "function_call": ("arguments", "function_call_arguments"),
    "custom_tool_call": ("input", "custom_tool_call_input"),
}
"""By the type of a call: its field that is streamed, and the name of those events."""


@dataclass(slots=True)
class ResponseScript:
    """One response. `told` are fields of the request that come back with it. See `reply.Script`."""

    told: dict[str, object]
    tools: ResponseTools
    name: str = field(default_factory=lambda: f"resp_{secrets.token_hex(16)}")
    message: str = field(default_factory=lambda: f"msg_{secrets.token_hex(16)}")
    created: int = field(default_factory=lambda: int(time.time()))
    media_type: str = "text/event-stream"
    _numbers: Iterator[int] = field(default_factory=count)
    _speaks: bool = False  # the message has begun
    _odds: list[dict[str, Any]] = field(default_factory=list)  # of the tokens until now

    def whole(self, said: CompletedResponse) -> object:
        """The object itself."""
        cut = said.ended == "length"
        read = said.prompt_tokens
        wrote = said.generated_tokens
        usage = {
            "input_tokens": read,
            "input_tokens_details": {"cached_tokens": 0},
            "output_tokens": wrote,
            "output_tokens_details": {"reasoning_tokens": 0},
            "total_tokens": read + wrote,
        }
        self._odds = entries(beside(said))
        output = [self._item(said.text)] if said.text or not said.calls else []
        output += [self.tools.item_of(call) for call in said.calls]
        reason = {"reason": "max_output_tokens"} if cut else None
        status = "incomplete" if cut else "completed"
        return self._response(status, output=output, usage=usage, incomplete_details=reason)

    def begin(self) -> bytes:
        """The empty response."""
        return b"".join(
            self._event(f"response.{kind}", response=self._response("in_progress"))
            for kind in ("created", "in_progress")
        )

    def piece(self, text: str, logprobs: Sequence[Odds] = ()) -> bytes:
        """More text; the first has the empty message before it."""
        begun = b""
        if not self._speaks:
            self._speaks = True
            begun = self._event("response.output_item.added", output_index=0, item=self._item(None))
            begun += self._event("response.content_part.added", **self._place(), part=_text("", []))
        odds = entries(logprobs)
        return begun + self._event("response.output_text.delta", **self._place(), delta=text, logprobs=odds)

    def end(self, said: CompletedResponse) -> bytes:
        """All of it again, from the innermost on."""
        last = b"" if self._speaks or said.calls else self.piece("")
        self._odds = entries(beside(said))
        if self._speaks:
            last += self._event("response.output_text.done", **self._place(), text=said.text, logprobs=self._odds)
            last += self._event("response.content_part.done", **self._place(), part=_text(said.text, self._odds))
            last += self._event("response.output_item.done", output_index=0, item=self._item(said.text))
        for place, call in enumerate(said.calls, start=int(self._speaks)):
            last += self._call(call, place)
        kind = "response.incomplete" if said.ended == "length" else "response.completed"
        return last + self._event(kind, response=self.whole(said))

    def broken(self, error: CyxError) -> bytes:
        """An error that clients raise."""
        return event(error_body(error), "error")

    def _call(self, call: ResponseToolCall, index: int) -> bytes:
        item = self.tools.item_of(call)
        place = {"output_index": index}
        said = {"item_id": item["id"], **place}
        begun = item | {"status": "in_progress"}
        growing = b""
        key, kind = _GROWING.get(item["type"], ("", ""))
        added = self._event("response.output_item.added", **place, item=begun | ({key: ""} if key else {}))
        if key:
            growing = self._event(f"response.{kind}.delta", **said, delta=item[key])
            growing += self._event(f"response.{kind}.done", **said, **{key: item[key]}, name=item["name"])
        return added + growing + self._event("response.output_item.done", **place, item=item)

    def _event(self, kind: str, **fields: object) -> bytes:
        return event({"type": kind, "sequence_number": next(self._numbers), **fields}, kind)

    def _place(self) -> dict[str, object]:
        return {"item_id": self.message, "output_index": 0, "content_index": 0}

    def _item(self, text: str | None) -> dict[str, Any]:
        status, content = ("in_progress", []) if text is None else ("completed", [_text(text, self._odds)])
        return {"id": self.message, "type": "message", "status": status, "role": "assistant", "content": content}

    def _response(self, status: str, **more: object) -> dict[str, object]:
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
            **self.told,
            **more,
        }


def _text(text: str, logprobs: list[dict[str, Any]]) -> dict[str, Any]:
    return {"type": "output_text", "text": text, "annotations": [], "logprobs": logprobs}

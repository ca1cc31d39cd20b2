"""Multiple responses to one request (OpenAI's choices), shared by chat and text completions."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

import msgspec

from ....protocol.errors import LocalError
from ...limits import CHOICES_MAX
from ...routing.response_stream import CompletedResponse, InferenceRequest
from ..reply import encode_event

DONE = b"data: [DONE]\n\n"


def expand_choices(request: InferenceRequest, count: int) -> list[InferenceRequest]:
    """Return `count` copies of a request with consecutive seeds."""
    if not 1 <= count <= CHOICES_MAX:
        raise LocalError(f"is {count}", field="n", fix=f"from 1 to {CHOICES_MAX}")
    seeds = ((request.task.seed + index) % 2**53 for index in range(count))
    return [
        InferenceRequest(request.model, msgspec.structs.replace(request.task, seed=seed), request.stop)
        for seed in seeds
    ]


def merge_choices(completions: Sequence[Any]) -> object:
    """Merge single-choice completion objects into one, summing their token usage."""
    choices = [choice for completion in completions for choice in completion["choices"]]
    usage = {name: sum(completion["usage"][name] for completion in completions) for name in completions[0]["usage"]}
    return {**completions[0], "choices": choices, "usage": usage}


@dataclass(slots=True)
class ChoiceStream:
    """Ends a stream once all `count` choices have finished. With `usage`, a last chunk reports their total usage."""

    count: int
    usage: bool
    _ended: list[CompletedResponse] = field(default_factory=list)

    def close(self, response: CompletedResponse, frame: Callable[..., dict[str, object]]) -> bytes:
        """Record a finished choice. Return the end of the stream if it was the last one, and otherwise no bytes."""
        self._ended.append(response)
        if len(self._ended) < self.count:
            return b""
        return (encode_event(frame([], usage=usage_of(*self._ended))) if self.usage else b"") + DONE


def finish_reason(response: CompletedResponse) -> str:
    """Return OpenAI's name for the reason that a response ended."""
    if response.calls:
        return "tool_calls"
    return "length" if response.ended == "length" else "stop"


def usage_of(*responses: CompletedResponse) -> dict[str, int]:
    """Return the total billed token counts of the responses."""
    input_tokens = sum(response.prompt_tokens for response in responses)
    output_tokens = sum(response.generated_tokens for response in responses)
    return {
        "prompt_tokens": input_tokens,
        "completion_tokens": output_tokens,
        "total_tokens": input_tokens + output_tokens,
    }

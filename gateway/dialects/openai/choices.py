"""Multiple responses to one request (OpenAI's choices), shared by chat and text completions."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import msgspec

from ....extensions.serving.router.response_stream import CompletedResponse
from ....protocol.errors import LocalError
from ...limits import CHOICES_MAX
from ...routing.request import InferenceRequest
from ..reply import encode_event

DONE = b"data: [DONE]\n\n"


def expand_choices(request: InferenceRequest, count: int) -> list[InferenceRequest]:
    """Return `count` copies of a request with consecutive seeds."""
    if not 1 <= count <= CHOICES_MAX:
        raise LocalError(f"is {count}", field="n", fix=f"from 1 to {CHOICES_MAX}")
    seeds = ((request.task.seed + index) % 2**53 for index in range(count))
    return [replace(request, task=msgspec.structs.replace(request.task, seed=seed)) for seed in seeds]


def merge_choices(completions: Sequence[Any]) -> object:
    """Merge single-choice completion objects into one, summing their token usage."""
    choices = [choice for completion in completions for choice in completion["choices"]]
    usage = _sum_counts([completion["usage"] for completion in completions])
    return {**completions[0], "choices": choices, "usage": usage}


def _sum_counts(counts: Sequence[Any]) -> Any:
    """Add numbers, or nested objects of numbers key by key."""
    if not isinstance(counts[0], dict):
        return sum(counts)
    names = dict.fromkeys(name for count in counts for name in count)
    return {name: _sum_counts([count[name] for count in counts if name in count]) for name in names}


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
    if response.ended == "length":
        return "length"
    return "tool_calls" if response.calls else "stop"


def usage_of(*responses: CompletedResponse) -> dict[str, object]:
    """Return the total billed token counts of the responses."""
    input_tokens = sum(response.prompt_tokens for response in responses)
    output_tokens = sum(response.generated_tokens for response in responses)
    reasoning_tokens = sum(response.reasoning_tokens for response in responses)
    return {
        "prompt_tokens": input_tokens,
        "completion_tokens": output_tokens,
        "total_tokens": input_tokens + output_tokens,
        "prompt_tokens_details": {"cached_tokens": sum(response.details.cached_tokens for response in responses)},
        **({"completion_tokens_details": {"reasoning_tokens": reasoning_tokens}} if reasoning_tokens else {}),
    }

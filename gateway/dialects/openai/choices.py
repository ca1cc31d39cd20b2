"""Several answers to one request, which OpenAI calls choices: chat and text completions write them down alike."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

import msgspec

from ....protocol.errors import LocalError
from ...limits import CHOICES_MAX
from ...routing.response_stream import CompletedResponse, InferenceRequest
from ..reply import event

DONE = b"data: [DONE]\n\n"


def several(asked: InferenceRequest, count: int) -> list[InferenceRequest]:
    """One prompt so many times, each with the next seed."""
    if not 1 <= count <= CHOICES_MAX:
        raise LocalError(f"is {count}", field="n", fix=f"from 1 to {CHOICES_MAX}")
    seeds = ((asked.task.seed + index) % 2**53 for index in range(count))
    return [InferenceRequest(asked.model, msgspec.structs.replace(asked.task, seed=seed), asked.stop) for seed in seeds]


def joined(whole: Sequence[Any]) -> object:
    """One object of several that have a choice each."""
    choices = [choice for one in whole for choice in one["choices"]]
    usage = {name: sum(one["usage"][name] for one in whole) for name in whole[0]["usage"]}
    return {**whole[0], "choices": choices, "usage": usage}


@dataclass(slots=True)
class ChoiceStream:
    """Of `count` choices. With `usage` a last chunk of its own tells what all have cost."""

    count: int
    usage: bool
    _ended: list[CompletedResponse] = field(default_factory=list)

    def close(self, said: CompletedResponse, frame: Callable[..., dict[str, object]]) -> bytes:
        """What follows the end of a choice: nothing but after the last."""
        self._ended.append(said)
        if len(self._ended) < self.count:
            return b""
        return (event(frame([], usage=usage_of(*self._ended))) if self.usage else b"") + DONE


def finish_reason(said: CompletedResponse) -> str:
    """Why an answer ends."""
    if said.calls:
        return "tool_calls"
    return "length" if said.ended == "length" else "stop"


def usage_of(*answers: CompletedResponse) -> dict[str, int]:
    """Tokens that were paid for."""
    read = sum(said.prompt_tokens for said in answers)
    wrote = sum(said.generated_tokens for said in answers)
    return {"prompt_tokens": read, "completion_tokens": wrote, "total_tokens": read + wrote}

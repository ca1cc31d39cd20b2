"""`POST /v1/completions`: texts are continued as they stand, without any chat template."""

from __future__ import annotations

import secrets
import time
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from starlette.requests import Request

from ....protocol.errors import CyxError, LocalError
from ....protocol.inference import InferTask, Odds
from ...limits import CHOICES_MAX
from ...routing.response_stream import CompletedResponse, InferenceRequest
from ..fields import Body
from ..logprobs import beside, entries, wanted
from ..reply import Answer, ReplyApp, Voice, event
from ..sampling import SamplingFields
from ..tasks import Text, checked, stop_words, tokens_of
from .chat import StreamOptions
from .choices import ChoiceStream, finish_reason, joined, several, usage_of
from .errors import error_body

NEUTRAL: dict[str, tuple[Any, ...]] = {
    "best_of": (1,),
    "logit_bias": ({},),
    "suffix": ("",),
}


class CompletionFields(SamplingFields, kw_only=True):
    """A text completion request. `echo` prepends the prompt to the completion, and `logprobs` is the number of most
    likely tokens returned at each position."""

    model: str
    prompt: Text | list[Text]
    max_tokens: int = 16
    n: int = 1
    echo: bool = False
    logprobs: int | None = None
    stop: str | list[str] | None = None
    stream: bool = False
    stream_options: StreamOptions = StreamOptions()


COMPLETION = Body(CompletionFields, NEUTRAL, harmless={"user"})


async def complete(answer: Answer, request: Request) -> ReplyApp:
    """Create a text completion, without a chat template (OpenAI API)."""
    asked = await COMPLETION.read(request)
    prompts = [asked.prompt] if isinstance(asked.prompt, str) else asked.prompt
    count = len(prompts) * asked.n
    if not 1 <= count <= CHOICES_MAX:
        fix = f"from 1 to {CHOICES_MAX}, times n"
        raise LocalError(f"has {len(prompts)} texts", field="prompt", fix=fix)
    if asked.echo and asked.logprobs is not None:
        raise LocalError(
            "are available only for output tokens, not for the prompt", field="logprobs", fix="leave echo out"
        )
    sampling = asked.sampling
    odds = wanted(asked.logprobs is not None, asked.logprobs)
    tokens = tokens_of(asked.max_tokens)
    stop = stop_words(asked.stop)
    first = CompletionScript(asked.model, ChoiceStream(count, asked.stream_options.include_usage))
    voices = list[Voice]()
    for prompt in prompts:
        task = checked(
            InferTask(prompts=(prompt,), plain=True, num_predict=tokens, logprobs=odds, **sampling), "prompt"
        )
        for one in several(InferenceRequest(asked.model, task, stop), asked.n):
            script = replace(first, index=len(voices), echo=prompt if asked.echo else "")
            voices.append(Voice(one, script))
    return ReplyApp(answer, voices, asked.stream, join=joined)


@dataclass(slots=True)
class CompletionScript:
    """One choice, which begins with `echo`. See `reply.Script`."""

    model: str
    stream: ChoiceStream
    index: int = 0
    echo: str = ""
    name: str = field(default_factory=lambda: f"cmpl-{secrets.token_hex(12)}")
    created: int = field(default_factory=lambda: int(time.time()))
    media_type: str = "text/event-stream"
    _size: int = 0  # of the text until now

    def whole(self, said: CompletedResponse) -> object:
        """The object itself."""
        choice = self._choice(self.echo + said.text, finish_reason(said), beside(said))
        return self._frame([choice], usage=usage_of(said))

    def begin(self) -> bytes:
        """The text that is continued, if it is wished."""
        return self.piece(self.echo) if self.echo else b""

    def piece(self, text: str, logprobs: Sequence[Odds] = ()) -> bytes:
        """More text."""
        return event(self._frame([self._choice(text, logprobs=logprobs)]))

    def end(self, said: CompletedResponse) -> bytes:
        """Why it ends, and what it has cost if that was asked."""
        return event(self._frame([self._choice("", finish_reason(said))])) + self.stream.close(said, self._frame)

    def broken(self, error: CyxError) -> bytes:
        """An error that clients raise."""
        return event(error_body(error))

    def _frame(self, choices: list[object], **more: object) -> dict[str, object]:
        head = {"id": self.name, "object": "text_completion", "created": self.created, "model": self.model}
        return {**head, "choices": choices, **more}

    def _choice(self, text: str, reason: str | None = None, logprobs: Sequence[Odds] = ()) -> object:
        odds = self._weighed(entries(logprobs)) if logprobs else None
        return {"index": self.index, "text": text, "logprobs": odds, "finish_reason": reason}

    def _weighed(self, tokens: list[dict[str, Any]]) -> object:
        """In columns. Of several tokens that look alike the likeliest counts."""
        places = list[int]()
        for token in tokens:
            places.append(self._size)
            self._size += len(token["token"])
        return {
            "tokens": [token["token"] for token in tokens],
            "token_logprobs": [token["logprob"] for token in tokens],
            "top_logprobs": [
                {one["token"]: one["logprob"] for one in reversed(token["top_logprobs"])} for token in tokens
            ],
            "text_offset": places,
        }

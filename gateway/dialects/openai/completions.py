"""OpenAI's `POST /v1/completions`, which continues a text without applying a chat template."""

from __future__ import annotations

import secrets
import time
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from msgspec import UNSET
from starlette.requests import Request

from ....extensions.serving.router.response_stream import CompletedResponse, ResponseDetails
from ....protocol.errors import CyxError, LocalError
from ....protocol.inference import InferTask, TokenLogprobs
from ...limits import CHOICES_MAX
from ...routes.declaration import EVENTS, JSON, route
from ...routing.request import InferenceRequest
from ..ignored import InferenceBody
from ..logprobs import logprob_entries, parse_logprobs, response_logprobs
from ..reply import Answer, Generation, ReplyApp, encode_event
from ..sampling import SamplingFields
from ..tasks import Prompts, output_token_limit, parse_prompts, validate_task, with_stop_sequences
from .chat import StreamOptions
from .choices import ChoiceStream, expand_choices, finish_reason, merge_choices, usage_of
from .errors import error_body

NEUTRAL_VALUES: dict[str, tuple[Any, ...]] = {
    "best_of": (1,),
    "logit_bias": ({},),
    "suffix": ("",),
}


class CompletionFields(SamplingFields, kw_only=True):
    """A text completion request. `echo` prepends the prompt to the completion, and `logprobs` is the number of most
    likely tokens returned at each position. With a `max_tokens` of -1, the completion may fill the context."""

    model: str
    prompt: Prompts
    max_tokens: int = 16
    n: int = 1
    echo: bool = False
    logprobs: int | None = None
    stop: str | list[str] | None = None
    stream: bool = False
    stream_options: StreamOptions = StreamOptions()


COMPLETION = InferenceBody(CompletionFields, NEUTRAL_VALUES, ignored={"user"})


@route("POST", "/v1/completions", COMPLETION, media=(JSON, EVENTS))
async def complete(answer: Answer, request: Request) -> ReplyApp:
    """Create a text completion, without a chat template (OpenAI API).

    The prompt may be ids of the model's own tokenizer, unless the model is on a server such as Ollama. No special
    tokens are added. `echo` is refused with token ids or `logprobs`, and so are the `loglikelihood` tasks of
    lm-evaluation-harness.
    """
    body = await COMPLETION.read(request)
    prompts, is_tokenized = parse_prompts(body.prompt, "prompt")
    count = len(prompts) * body.n
    if not 1 <= count <= CHOICES_MAX:
        fix = f"keep the number of prompts times n between 1 and {CHOICES_MAX}"
        raise LocalError(f"has {len(prompts)} texts", field="prompt", fix=fix)
    if body.echo and body.logprobs is not None:
        raise LocalError(
            "are available only for output tokens, not for the prompt", field="logprobs", fix="leave echo out"
        )
    if body.echo and is_tokenized:
        raise LocalError("cannot repeat token ids as text", field="echo", fix="leave it out, or send text")
    sampling = body.sampling
    logprobs = parse_logprobs(body.logprobs is not None, body.logprobs)
    tokens = output_token_limit(body.max_tokens)
    template = CompletionFormatter(body.model, ChoiceStream(count, body.stream_options.include_usage))
    generations = list[Generation]()
    for prompt in prompts:
        task = InferTask(
            prompts=(prompt,),
            plain=True,
            tokenized=is_tokenized or UNSET,
            num_predict=tokens,
            logprobs=logprobs,
            **sampling,
        )
        validate_task(task, "prompt")
        for choice in expand_choices(InferenceRequest(body.model, with_stop_sequences(task, body.stop)), body.n):
            formatter = replace(template, index=len(generations), echo=prompt if body.echo else "")
            generations.append(Generation(choice, formatter))
    return ReplyApp(answer, generations, body.stream, join=merge_choices)


@dataclass(slots=True)
class CompletionFormatter:
    """The `ResponseFormatter` for one choice of a text completion. Its text starts with `echo`."""

    model: str
    stream: ChoiceStream
    index: int = 0
    echo: str = ""
    name: str = field(default_factory=lambda: f"cmpl-{secrets.token_hex(12)}")
    created: int = field(default_factory=lambda: int(time.time()))
    media_type: str = "text/event-stream"
    fingerprint: str | None = None
    _text_offset: int = 0  # characters in the tokens formatted so far

    def format_response(self, response: CompletedResponse) -> object:
        """Return the complete text completion object."""
        self.fingerprint = response.details.fingerprint
        choice = self._choice(self.echo + response.text, finish_reason(response), response_logprobs(response))
        return self._frame([choice], usage=usage_of(response))

    def format_start(self, details: ResponseDetails) -> bytes:
        """Encode the prompt, if the client asked to have it echoed."""
        self.fingerprint = details.fingerprint
        return self.format_delta(self.echo) if self.echo else b""

    def format_delta(self, text: str, logprobs: Sequence[TokenLogprobs] = ()) -> bytes:
        """Encode a chunk with the next piece of text."""
        return encode_event(self._frame([self._choice(text, logprobs=logprobs)]))

    def format_reasoning(self, text: str) -> bytes:
        """Encode an empty chunk, because a text completion has no field for reasoning."""
        return self.format_keep_alive()

    def format_keep_alive(self) -> bytes:
        """Encode an empty chunk."""
        return self.format_delta("")

    def format_end(self, response: CompletedResponse) -> bytes:
        """Encode the finish reason and, if requested, the token usage."""
        return encode_event(self._frame([self._choice("", finish_reason(response))])) + self.stream.close(
            response, self._frame
        )

    def format_error(self, error: CyxError) -> bytes:
        """Encode an error event, which clients raise as an exception."""
        return encode_event(error_body(error))

    def _frame(self, choices: list[object], **extra_fields: object) -> dict[str, object]:
        head = {"id": self.name, "object": "text_completion", "created": self.created, "model": self.model}
        return {**head, "system_fingerprint": self.fingerprint, "choices": choices, **extra_fields}

    def _choice(self, text: str, reason: str | None = None, logprobs: Sequence[TokenLogprobs] = ()) -> object:
        columns = self._format_logprobs(logprob_entries(logprobs)) if logprobs else None
        return {"index": self.index, "text": text, "logprobs": columns, "finish_reason": reason}

    def _format_logprobs(self, tokens: list[dict[str, Any]]) -> object:
        """Return log-probabilities as parallel lists.

        Of several alternatives with the same text, the likeliest is kept.
        """
        offsets = list[int]()
        for token in tokens:
            offsets.append(self._text_offset)
            self._text_offset += len(token["token"])
        return {
            "tokens": [token["token"] for token in tokens],
            "token_logprobs": [token["logprob"] for token in tokens],
            "top_logprobs": [
                {entry["token"]: entry["logprob"] for entry in reversed(token["top_logprobs"])} for token in tokens
            ],
            "text_offset": offsets,
        }

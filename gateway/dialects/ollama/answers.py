"""Ollama's `POST /api/chat` and `POST /api/generate`. Both stream by default, with one JSON object per line."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Annotated, Any

import msgspec
from msgspec import Meta
from starlette.requests import Request
from starlette.types import ASGIApp

from ....protocol.errors import CyxError
from ....protocol.inference import InferTask, TokenLogprobs
from ...routing.market import Market
from ...routing.response_stream import CompletedResponse, InferenceRequest
from ..fields import Body
from ..logprobs import logprob_entries, parse_logprobs, response_logprobs
from ..reply import Answer, Generation, ReplyApp, json_response
from ..sampling import SamplingFields
from ..tasks import (
    DialogueMessage,
    output_token_limit,
    parse_output_schema,
    parse_stop_sequences,
    task_of,
    turn_of,
    validate_task,
)
from ..thinking import Switch, thinking_of
from ..tools import Tool, tools_of
from .errors import error_body

NEUTRAL_VALUES: dict[str, tuple[Any, ...]] = {
    "context": ([],),
    "height": (0,),
    "images": ([],),
    "steps": (0,),
    "suffix": ("",),
    "template": ("",),
    "width": (0,),
}
IGNORED_FIELDS = frozenset({"keep_alive", "shift", "truncate"})
"""These have no effect: nodes decide how long a model stays loaded, and a long dialogue is refused, not cut."""
_OPTIONS_NEUTRAL: dict[str, tuple[Any, ...]] = {
    "mirostat": (0,),
    "tfs_z": (1,),
    "typical_p": (1,),
}
_OPTIONS_IGNORED = frozenset(
    [
        "embedding_only",
        "f16_kv",
        "logits_all",
        "low_vram",
        "main_gpu",
        "mirostat_eta",
        "mirostat_tau",
        "num_batch",
        "num_ctx",
        "num_gpu",
        "num_keep",
        "num_thread",
        "numa",
        "penalize_newline",
        "use_mlock",
        "use_mmap",
        "vocab_only",
    ]
)
"""Options that configure the serving machine, or that only tune an unsupported sampler."""


class OllamaTool(msgspec.Struct):
    """A tool, which is always a function."""

    function: Tool


RawOptions = Annotated[dict[str, Any], Meta(extra_json_schema={"$ref": "#/components/schemas/Options"})]
"""A request's `options` object before OPTIONS has parsed it."""


class OllamaChatFields(msgspec.Struct, kw_only=True):
    """An Ollama chat request."""

    logprobs: bool = False
    top_logprobs: int | None = None
    model: str
    messages: list[DialogueMessage] = []
    tools: list[OllamaTool] = []
    format: str | dict[str, Any] = ""
    options: RawOptions = {}
    stream: bool = True
    think: Switch = None


class GenerateFields(msgspec.Struct, kw_only=True):
    """An Ollama generate request. With `raw`, no chat template is applied."""

    logprobs: bool = False
    top_logprobs: int | None = None
    model: str
    prompt: str = ""
    system: str = ""
    raw: bool = False
    format: str | dict[str, Any] = ""
    options: RawOptions = {}
    stream: bool = True
    think: Switch = None


class Options(SamplingFields, kw_only=True):
    """The supported Ollama model options."""

    repeat_last_n: int = 64
    num_predict: int = 0
    stop: str | list[str] | None = None

    @property
    def tokens(self) -> int | None:
        """The maximum number of output tokens, or None for the gateway's default.

        Ollama's -1 (no limit) and -2 (fill the context) both become -1, which asks for the network's maximum.
        """
        return max(self.num_predict, -1) or None


CHAT = Body(OllamaChatFields, NEUTRAL_VALUES, IGNORED_FIELDS)
GENERATE = Body(GenerateFields, NEUTRAL_VALUES, IGNORED_FIELDS)
OPTIONS = Body(Options, _OPTIONS_NEUTRAL, _OPTIONS_IGNORED)


async def chat(market: Market, answer: Answer, request: Request) -> ASGIApp:
    """Generate a chat response (Ollama API)."""
    body = await CHAT.read(request)
    options = OPTIONS.parse(body.options, "options")
    formatter = LineFormatter(body.model, lambda text: {"message": {"role": "assistant", "content": text}})
    if not body.messages:
        await market.find(body.model)
        return formatter.preload_response()
    turns = [turn_of(message, f"messages[{index}]") for index, message in enumerate(body.messages)]
    tools = tools_of([tool.function for tool in body.tools], "auto", output_schema=_output_schema(body.format))
    logprobs = parse_logprobs(body.logprobs, body.top_logprobs)
    thinking = thinking_of(body.think)
    task = task_of(
        turns, tokens=options.tokens, tools=tools, sampling=options.sampling, logprobs=logprobs, thinking=thinking
    )
    return ReplyApp(answer, [_generation(body.model, task, options, formatter)], body.stream, tools)


async def generate(market: Market, answer: Answer, request: Request) -> ASGIApp:
    """Generate a completion for one prompt (Ollama API)."""
    body = await GENERATE.read(request)
    options = OPTIONS.parse(body.options, "options")
    formatter = LineFormatter(body.model, lambda text: {"response": text})
    if not body.prompt:
        await market.find(body.model)
        return formatter.preload_response()
    task = InferTask(
        prompts=(body.prompt,),
        system=body.system,
        plain=body.raw,
        form=_output_schema(body.format),
        num_predict=output_token_limit(options.tokens),
        logprobs=parse_logprobs(body.logprobs, body.top_logprobs),
        thinking=thinking_of(body.think),
        **options.sampling,
    )
    return ReplyApp(answer, [_generation(body.model, validate_task(task), options, formatter)], body.stream)


def _generation(model: str, task: InferTask, options: Options, formatter: LineFormatter) -> Generation:
    return Generation(InferenceRequest(model, task, parse_stop_sequences(options.stop, "options.stop")), formatter)


def _output_schema(output_format: str | dict[str, Any]) -> str:
    """Return the output schema for Ollama's `format`, which holds a JSON schema without any wrapper."""
    return parse_output_schema(
        {"type": "json_schema", "schema": output_format} if isinstance(output_format, dict) else output_format, "format"
    )


def _logprob_fields(logprobs: Sequence[TokenLogprobs]) -> dict[str, object]:
    return {"logprobs": logprob_entries(logprobs)} if logprobs else {}


@dataclass(frozen=True, slots=True)
class LineFormatter:
    """The `ResponseFormatter` for Ollama's JSON lines. `text_fields` returns the keys that carry a line's text."""

    model: str
    text_fields: Callable[[str], dict[str, object]]
    began_ns: int = field(default_factory=time.monotonic_ns)
    media_type: str = "application/x-ndjson"

    def format_response(self, response: CompletedResponse) -> object:
        """Return the final line with the complete text, token counts and durations."""
        took_ns = time.monotonic_ns() - self.began_ns
        counts = {"prompt_eval_count": response.prompt_tokens, "eval_count": response.generated_tokens}
        reason = "length" if response.ended == "length" else "stop"
        logprobs = _logprob_fields(response_logprobs(response))
        # The time to find a worker and load the model cannot be separated from prompt processing.
        prompt_ns = max(0, response.first_text_ns - self.began_ns)
        times = {"total_duration": took_ns, "load_duration": 0, "prompt_eval_duration": max(1, prompt_ns)}
        times["eval_duration"] = max(1, took_ns - prompt_ns)
        line = self._line(response.text, done_reason=reason, **times, **counts, **logprobs)
        return self._with_call(line, response)

    def format_start(self) -> bytes:
        """Return nothing, because Ollama's stream has no opening event."""
        return b""

    def format_delta(self, text: str, logprobs: Sequence[TokenLogprobs] = ()) -> bytes:
        """Encode a line with the next piece of text."""
        return msgspec.json.encode(self._line(text) | _logprob_fields(logprobs)) + b"\n"

    def format_end(self, response: CompletedResponse) -> bytes:
        """Encode the final line, with the stop reason, tool calls and token counts."""
        line = self.format_response(response)
        assert isinstance(line, dict)
        line.pop("logprobs", None)  # they were already streamed with the text
        return msgspec.json.encode(self._with_call(line | self.text_fields(""), response)) + b"\n"

    def format_error(self, error: CyxError) -> bytes:
        """Encode an error line, which clients raise as an exception."""
        return msgspec.json.encode(error_body(error)) + b"\n"

    def preload_response(self) -> ASGIApp:
        """Respond to an empty request, which clients send to preload a model. Nodes load models on demand."""
        return json_response(self._line("", done_reason="load"))

    def _with_call(self, line: dict[str, Any], response: CompletedResponse) -> dict[str, Any]:
        if response.calls:
            functions = [{"name": call.name, "arguments": call.arguments} for call in response.calls]
            line["message"]["tool_calls"] = [{"function": function} for function in functions]
        return line

    def _line(self, text: str, **final_fields: object) -> dict[str, object]:
        now = datetime.now(UTC).isoformat().replace("+00:00", "Z")
        return {
            "model": self.model,
            "created_at": now,
            **self.text_fields(text),
            "done": bool(final_fields),
            **final_fields,
        }

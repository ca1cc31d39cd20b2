"""Ollama's `POST /api/chat` and `POST /api/generate`. Both stream by default, with one JSON object per line."""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from typing import Annotated, Any

import msgspec
from msgspec import Meta
from starlette.requests import Request
from starlette.types import ASGIApp

from ....extensions.serving.router.response_stream import CompletedResponse, ResponseDetails, ResponseToolCall
from ....protocol.errors import CyxError, LocalError
from ....protocol.inference import InferTask, TokenLogprobs
from ...routes.body import Body
from ...routes.declaration import JSON, JSON_LINES, route
from ...routing.market import Market
from ...routing.request import InferenceRequest
from ..content import content_turn, parse_image
from ..dialogue import DialogueMessage, turn_of
from ..ignored import InferenceBody
from ..logprobs import logprob_entries, parse_logprobs, response_logprobs
from ..notices import notice_headers
from ..reply import Answer, Generation, ReplyApp, json_response
from ..sampling import SamplingFields
from ..tasks import (
    output_token_limit,
    parse_output_schema,
    task_of,
    validate_task,
    with_stop_sequences,
)
from ..thinking import Switch, effort_of, thinking_of
from ..tools import Tool, tools_of
from .errors import error_body

NEUTRAL_VALUES: dict[str, tuple[Any, ...]] = {
    "context": ([],),
    "height": (0,),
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
    images: list[str] = []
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
        """The maximum number of output tokens. It is None for 0, -1 (no limit) and -2 (fill the context)."""
        return self.num_predict if self.num_predict > 0 else None


OPTIONS = Body(Options, _OPTIONS_NEUTRAL, _OPTIONS_IGNORED)
CHAT = InferenceBody(OllamaChatFields, NEUTRAL_VALUES | {"images": ([],)}, IGNORED_FIELDS, parts=(OPTIONS,))
GENERATE = InferenceBody(GenerateFields, NEUTRAL_VALUES, IGNORED_FIELDS, parts=(OPTIONS,))


@route("POST", "/api/chat", CHAT, media=(JSON, JSON_LINES))
async def chat(market: Market, answer: Answer, request: Request) -> ASGIApp:
    """Generate a chat response (Ollama API)."""
    body = await CHAT.read(request)
    options = OPTIONS.parse(body.options, "options")
    formatter = LineFormatter(body.model, is_chat=True)
    if not body.messages:
        await market.find(body.model)
        return formatter.preload_response(request)
    turns = [turn_of(message, f"messages[{index}]") for index, message in enumerate(body.messages)]
    tools = tools_of([tool.function for tool in body.tools], "auto")
    logprobs = parse_logprobs(body.logprobs, body.top_logprobs)
    thinking = thinking_of(body.think)
    task = task_of(
        turns,
        tokens=options.tokens,
        tools=tools,
        output_schema=await _output_schema(body.format),
        sampling=options.sampling,
        logprobs=logprobs,
        thinking=thinking,
        effort=effort_of(body.think),
    )
    return ReplyApp(answer, [_generation(body.model, task, options, formatter)], body.stream)


@route("POST", "/api/generate", GENERATE, media=(JSON, JSON_LINES))
async def generate(market: Market, answer: Answer, request: Request) -> ASGIApp:
    """Generate a completion for one prompt (Ollama API)."""
    body = await GENERATE.read(request)
    options = OPTIONS.parse(body.options, "options")
    formatter = LineFormatter(body.model, is_chat=False)
    if not (body.prompt or body.images):
        await market.find(body.model)
        return formatter.preload_response(request)
    if body.raw and body.images:
        raise LocalError("need the model's chat template", field="images", fix="leave raw out")
    images = [parse_image(image, f"images[{index}]") for index, image in enumerate(body.images)]
    task = InferTask(
        prompts=(body.prompt,),
        system=body.system,
        plain=body.raw,
        form=await _output_schema(body.format),
        num_predict=output_token_limit(options.tokens),
        logprobs=parse_logprobs(body.logprobs, body.top_logprobs),
        thinking=thinking_of(body.think),
        effort=effort_of(body.think),
        **options.sampling,
    ).with_dialogue([content_turn("user", [*images, body.prompt], "prompt")])
    return ReplyApp(answer, [_generation(body.model, validate_task(task), options, formatter)], body.stream)


def _generation(model: str, task: InferTask, options: Options, formatter: LineFormatter) -> Generation:
    return Generation(InferenceRequest(model, with_stop_sequences(task, options.stop, "options.stop")), formatter)


async def _output_schema(output_format: str | dict[str, Any]) -> str:
    """Return the output schema for Ollama's `format`, which holds a JSON schema without any wrapper."""
    return await parse_output_schema(
        {"type": "json_schema", "schema": output_format} if isinstance(output_format, dict) else output_format, "format"
    )


def _logprob_fields(logprobs: Sequence[TokenLogprobs]) -> dict[str, object]:
    return {"logprobs": logprob_entries(logprobs)} if logprobs else {}


@dataclass(frozen=True, slots=True)
class LineFormatter:
    """The `ResponseFormatter` for Ollama's JSON lines. A chat has its output in a `message` object."""

    model: str
    is_chat: bool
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
        return self._line(response.text, response.reasoning, response.calls) | {
            "done": True,
            "done_reason": reason,
            **times,
            **counts,
            **logprobs,
        }

    def format_start(self, details: ResponseDetails) -> bytes:
        """Return nothing, because Ollama's stream has no opening event."""
        return b""

    def format_delta(self, text: str, logprobs: Sequence[TokenLogprobs] = ()) -> bytes:
        """Encode a line with the next piece of text."""
        return msgspec.json.encode(self._line(text) | _logprob_fields(logprobs)) + b"\n"

    def format_reasoning(self, text: str) -> bytes:
        """Encode a line with the next piece of reasoning."""
        return msgspec.json.encode(self._line("", text)) + b"\n"

    def format_keep_alive(self) -> bytes:
        """Encode a line without text."""
        return self.format_delta("")

    def format_end(self, response: CompletedResponse) -> bytes:
        """Encode the final line, with the stop reason, tool calls and token counts."""
        remainder = replace(response, text="", reasoning="", logprobs=())
        return msgspec.json.encode(self.format_response(remainder)) + b"\n"

    def format_error(self, error: CyxError) -> bytes:
        """Encode an error line, which clients raise as an exception."""
        return msgspec.json.encode(error_body(error)) + b"\n"

    def preload_response(self, request: Request) -> ASGIApp:
        """Respond to an empty request, which clients send to preload a model. Nodes load models on demand."""
        return json_response(
            self._line("") | {"done": True, "done_reason": "load"}, headers=notice_headers(request.scope)
        )

    def _line(self, text: str, reasoning: str = "", calls: Sequence[ResponseToolCall] = ()) -> dict[str, object]:
        output: dict[str, object] = {"role": "assistant", "content": text} if self.is_chat else {"response": text}
        if reasoning:
            output["thinking"] = reasoning
        if calls:
            output["tool_calls"] = [
                {"id": call.id, "function": {"name": call.name, "arguments": call.arguments}} for call in calls
            ]
        now = datetime.now(UTC).isoformat().replace("+00:00", "Z")
        return {
            "model": self.model,
            "created_at": now,
            **({"message": output} if self.is_chat else output),
            "done": False,
        }

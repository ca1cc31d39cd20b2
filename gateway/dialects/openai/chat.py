"""OpenAI's chat completions endpoint, `POST /v1/chat/completions`."""

from __future__ import annotations

import secrets
import time
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

import msgspec
from starlette.requests import Request

from ....extensions.serving.router.response_stream import CompletedResponse, ResponseDetails, ResponseToolCall
from ....protocol.errors import CyxError, LocalError
from ....protocol.inference import TokenLogprobs
from ...routes.declaration import EVENTS, JSON, route
from ...routing.request import InferenceRequest
from ..dialogue import Messages, turn_of
from ..ignored import InferenceBody
from ..logprobs import logprob_entries, parse_logprobs, response_logprobs
from ..notices import note_ignored
from ..reply import Answer, Generation, ReplyApp, billing_metadata, encode_event
from ..sampling import SamplingFields
from ..tasks import parse_output_schema, task_of, with_stop_sequences
from ..thinking import Switch, effort_of, thinking_of
from ..tools import Tool, Tools, allowed_tools, tools_of, unsupported_tool
from .choices import ChoiceStream, expand_choices, finish_reason, merge_choices, usage_of
from .errors import error_body

NEUTRAL_VALUES: dict[str, tuple[Any, ...]] = {
    "audio": (),
    "best_of": (1,),
    "function_call": ("none", "auto"),
    "functions": ([],),
    "logit_bias": ({},),
    "modalities": (["text"],),
    "moderation": (),
    "web_search_options": (),
}
"""Unsupported fields with their accepted values, including common extensions of OpenAI-compatible servers."""
IGNORED_FIELDS = frozenset(
    [
        "cache_prompt",
        "keep_alive",
        "metadata",
        "num_ctx",
        "prediction",
        "prompt_cache_key",
        "prompt_cache_options",
        "prompt_cache_retention",
        "safety_identifier",
        "service_tier",
        "store",
        "thinking_budget",
        "user",
        "verbosity",
    ]
)
"""Fields that control how a provider runs its service, or are hints that a model may ignore."""


class StreamOptions(msgspec.Struct, frozen=True):
    """Options for a streamed response."""

    include_usage: bool = False
    include_obfuscation: bool = False


class FunctionTool(msgspec.Struct):
    """A function tool, the only supported type of tool."""

    function: Tool | None = None
    type: str = "function"


class Chosen(msgspec.Struct):
    """A reference to a tool by name."""

    name: str


class ChosenTool(msgspec.Struct):
    """The tool that the model must call, or the tools that it may call."""

    type: str = "function"
    function: Chosen | None = None
    allowed_tools: AllowedTools | None = None


class AllowedTools(msgspec.Struct):
    """A subset of the request's tools."""

    mode: str = "auto"
    tools: list[dict[str, Any]] = []


class ChatFields(SamplingFields, kw_only=True):
    """A chat completion request."""

    model: str
    messages: Messages
    max_tokens: int | None = None
    max_completion_tokens: int | None = None
    response_format: dict[str, Any] | None = None
    tools: list[FunctionTool] | None = None
    tool_choice: str | ChosenTool = "auto"
    parallel_tool_calls: bool = True
    logprobs: bool = False
    top_logprobs: int | None = None
    n: int = 1
    stop: str | list[str] | None = None
    stream: bool = False
    stream_options: StreamOptions = StreamOptions()
    chat_template_kwargs: dict[str, Any] | None = None
    enable_thinking: Switch = None
    include_reasoning: bool = True
    reasoning: Switch = None
    reasoning_effort: Switch = None
    think: Switch = None
    thinking: Switch = None


CHAT = InferenceBody(ChatFields, NEUTRAL_VALUES, IGNORED_FIELDS)


@route("POST", "/v1/chat/completions", CHAT, media=(JSON, EVENTS))
async def chat(answer: Answer, request: Request) -> ReplyApp:
    """Create a chat completion (OpenAI API).

    Reasoning arrives in `reasoning_content`, unless `include_reasoning` is false. `system_fingerprint` changes with the
    model's file and the build that runs it.
    """
    body = await CHAT.read(request)
    turns = [turn_of(message, f"messages[{index}]") for index, message in enumerate(body.messages)]
    tools = _tool_config(body)
    tokens = body.max_tokens if body.max_completion_tokens is None else body.max_completion_tokens
    logprobs = parse_logprobs(body.logprobs, body.top_logprobs)
    switches = body.enable_thinking, body.think, body.thinking, body.reasoning, body.reasoning_effort
    thinking = thinking_of(*switches, template_arguments=body.chat_template_kwargs)
    task = task_of(
        turns,
        tokens=tokens,
        tools=tools,
        output_schema=await parse_output_schema(body.response_format, "response_format", request.scope),
        sampling=body.sampling,
        logprobs=logprobs,
        thinking=thinking,
        effort=effort_of(*switches, template_arguments=body.chat_template_kwargs),
    )
    if tools.required and body.response_format:
        note_ignored(request.scope, ["response_format"])
    if body.max_tokens not in (None, tokens):
        note_ignored(request.scope, ["max_tokens"])
    prompt = InferenceRequest(body.model, with_stop_sequences(task, body.stop))
    formatter = ChatFormatter(body.model, ChoiceStream(body.n, body.stream_options.include_usage))
    generations = [
        Generation(choice, replace(formatter, index=index))
        for index, choice in enumerate(expand_choices(prompt, body.n))
    ]
    return ReplyApp(answer, generations, body.stream, merge_choices, shows_reasoning=body.include_reasoning)


def _tool_config(body: ChatFields) -> Tools:
    functions = list[Tool]()
    forced_name = ""
    for index, tool in enumerate(body.tools or ()):
        if tool.type != "function":
            raise unsupported_tool(tool.type, f"tools[{index}]")
        if tool.function is None:
            raise LocalError("is missing", field=f"tools[{index}].function", fix="give its name and parameters")
        functions.append(tool.function)
    match body.tool_choice:
        case str() as choice:
            pass
        case ChosenTool(function=Chosen(name=forced_name)):
            choice = "required"
        case ChosenTool(allowed_tools=AllowedTools(mode=choice, tools=allowed)):
            names = [entry["function"].get("name") for entry in allowed if isinstance(entry.get("function"), dict)]
            functions = allowed_tools(functions, names)
        case other:
            raise unsupported_tool(other.type, "tool_choice")
    return tools_of(functions, choice, forced_name, single=not body.parallel_tool_calls)


@dataclass(slots=True)
class ChatFormatter:
    """The `ResponseFormatter` for one choice of a chat completion."""

    model: str
    stream: ChoiceStream
    index: int = 0
    name: str = field(default_factory=lambda: f"chatcmpl-{secrets.token_hex(12)}")
    created: int = field(default_factory=lambda: int(time.time()))
    media_type: str = "text/event-stream"
    fingerprint: str | None = None

    def format_response(self, response: CompletedResponse) -> object:
        """Return the complete chat completion object."""
        self.fingerprint = response.details.fingerprint
        message: dict[str, Any] = {"role": "assistant", "content": response.text, "refusal": None}
        if response.reasoning:
            message["reasoning_content"] = response.reasoning
        if response.calls:
            message |= {"content": response.text or None, "tool_calls": [_format_call(call) for call in response.calls]}
        logprobs = _format_logprobs(response_logprobs(response))
        reason = finish_reason(response)
        choice = {"index": self.index, "message": message, "logprobs": logprobs, "finish_reason": reason}
        return self._frame("chat.completion", [choice], usage=usage_of(response))

    def format_start(self, details: ResponseDetails) -> bytes:
        """Encode the first chunk, which names the role."""
        self.fingerprint = details.fingerprint
        return self._chunk({"role": "assistant", "content": ""})

    def format_delta(self, text: str, logprobs: Sequence[TokenLogprobs] = ()) -> bytes:
        """Encode a chunk with the next piece of text."""
        return self._chunk({"content": text}, logprobs=logprobs)

    def format_reasoning(self, text: str) -> bytes:
        """Encode a chunk with the next piece of reasoning."""
        return self._chunk({"reasoning_content": text})

    def format_keep_alive(self) -> bytes:
        """Encode an empty chunk."""
        return self._chunk({})

    def format_end(self, response: CompletedResponse) -> bytes:
        """Encode the tool calls, the finish reason and, if requested, the token usage."""
        calls = [{"index": index, **_format_call(call)} for index, call in enumerate(response.calls)]
        call_chunks = b"".join(self._chunk({"tool_calls": [call]}) for call in calls)
        chunks = call_chunks + self._chunk({}, finish_reason(response), x_cyxnode=billing_metadata(response))
        return chunks + self.stream.close(response, partial(self._frame, "chat.completion.chunk"))

    def format_error(self, error: CyxError) -> bytes:
        """Encode an error event, which clients raise as an exception."""
        return encode_event(error_body(error))

    def _chunk(
        self,
        delta: dict[str, Any],
        reason: str | None = None,
        logprobs: Sequence[TokenLogprobs] = (),
        **extra_fields: object,
    ) -> bytes:
        choice = {"index": self.index, "delta": delta, "logprobs": _format_logprobs(logprobs), "finish_reason": reason}
        return encode_event(self._frame("chat.completion.chunk", [choice], **extra_fields))

    def _frame(self, kind: str, choices: list[object], **extra_fields: object) -> dict[str, object]:
        return {
            "id": self.name,
            "object": kind,
            "created": self.created,
            "model": self.model,
            "system_fingerprint": self.fingerprint,
            "choices": choices,
            **extra_fields,
        }


def _format_logprobs(logprobs: Sequence[TokenLogprobs]) -> object:
    return {"content": logprob_entries(logprobs), "refusal": None} if logprobs else None


def _format_call(call: ResponseToolCall) -> dict[str, Any]:
    arguments = msgspec.json.encode(call.arguments).decode()
    return {"id": call.id, "type": "function", "function": {"name": call.name, "arguments": arguments}}

"""`POST /v1/chat/completions`."""

from __future__ import annotations

import secrets
import time
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

import msgspec
from starlette.requests import Request

from ....protocol.errors import CyxError, LocalError
from ....protocol.inference import Odds
from ...routing.response_stream import CompletedResponse, InferenceRequest, ResponseToolCall
from ..fields import Body
from ..logprobs import beside, entries, wanted
from ..reply import Answer, ReplyApp, Voice, event, origin
from ..sampling import SamplingFields
from ..tasks import Messages, form_of, stop_words, task_of, turn_of
from ..thinking import Switch, thinking_of
from ..tools import Tool, Tools, allowed_tools, tools_of, unsupported_tool
from .choices import ChoiceStream, finish_reason, joined, several, usage_of
from .errors import error_body

NEUTRAL: dict[str, tuple[Any, ...]] = {
    "audio": (),
    "best_of": (1,),
    "function_call": ("none", "auto"),
    "functions": ([],),
    "logit_bias": ({},),
    "modalities": (["text"],),
    "moderation": (),
    "web_search_options": (),
}
"""Also those that are no fields of OpenAI's own, but of many servers that speak its dialect."""
HARMLESS = frozenset(
    [
        "cache_prompt",
        "include_reasoning",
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
"""They steer how a provider runs its service, or are hints that a model may ignore."""


class StreamOptions(msgspec.Struct, frozen=True):
    """Options for a streamed response."""

    include_usage: bool = False
    include_obfuscation: bool = False


class FunctionTool(msgspec.Struct):
    """A function tool, the only supported type of tool."""

    function: Tool | None = None
    type: str = "function"


class Chosen(msgspec.Struct):
    """A tool by its name."""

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
    reasoning: Switch = None
    reasoning_effort: Switch = None
    think: Switch = None
    thinking: Switch = None


CHAT = Body(ChatFields, NEUTRAL, HARMLESS)


async def chat(answer: Answer, request: Request) -> ReplyApp:
    """Create a chat completion (OpenAI API)."""
    asked = await CHAT.read(request)
    turns = [turn_of(message, f"messages[{index}]") for index, message in enumerate(asked.messages)]
    tools = _tools(asked)
    tokens = asked.max_tokens if asked.max_completion_tokens is None else asked.max_completion_tokens
    odds = wanted(asked.logprobs, asked.top_logprobs)
    switches = asked.enable_thinking, asked.think, asked.thinking, asked.reasoning, asked.reasoning_effort
    thinking = thinking_of(*switches, template_arguments=asked.chat_template_kwargs)
    task = task_of(turns, tokens=tokens, tools=tools, sampling=asked.sampling, logprobs=odds, thinking=thinking)
    prompt = InferenceRequest(asked.model, task, stop_words(asked.stop))
    first = ChatScript(asked.model, ChoiceStream(asked.n, asked.stream_options.include_usage))
    voices = [Voice(one, replace(first, index=index)) for index, one in enumerate(several(prompt, asked.n))]
    return ReplyApp(answer, voices, asked.stream, tools, joined)


def _tools(asked: ChatFields) -> Tools:
    functions = list[Tool]()
    only = ""
    for index, tool in enumerate(asked.tools or ()):
        if tool.type != "function":
            raise unsupported_tool(tool.type, f"tools[{index}]")
        if tool.function is None:
            raise LocalError("is missing", field=f"tools[{index}].function", fix="give its name and parameters")
        functions.append(tool.function)
    match asked.tool_choice:
        case str() as choice:
            pass
        case ChosenTool(function=Chosen(name=only)):
            choice = "required"
        case ChosenTool(allowed_tools=AllowedTools(mode=choice, tools=allowed)):
            names = [one["function"].get("name") for one in allowed if isinstance(one.get("function"), dict)]
            functions = allowed_tools(functions, names)
        case other:
            raise unsupported_tool(other.type, "tool_choice")
    form = form_of(asked.response_format, "response_format")
    return tools_of(functions, choice, only, single=not asked.parallel_tool_calls, answer=form)


@dataclass(frozen=True, slots=True)
class ChatScript:
    """One choice. See `reply.Script`."""

    model: str
    stream: ChoiceStream
    index: int = 0
    name: str = field(default_factory=lambda: f"chatcmpl-{secrets.token_hex(12)}")
    created: int = field(default_factory=lambda: int(time.time()))
    media_type: str = "text/event-stream"

    def whole(self, said: CompletedResponse) -> object:
        """The object itself."""
        message: dict[str, Any] = {"role": "assistant", "content": said.text, "refusal": None}
        if said.calls:
            message |= {"content": said.text or None, "tool_calls": [_call(call) for call in said.calls]}
        odds = _weighed(beside(said))
        reason = finish_reason(said)
        choice = {"index": self.index, "message": message, "logprobs": odds, "finish_reason": reason}
        return self._frame("chat.completion", [choice], usage=usage_of(said))

    def begin(self) -> bytes:
        """Who speaks."""
        return self._chunk({"role": "assistant", "content": ""})

    def piece(self, text: str, logprobs: Sequence[Odds] = ()) -> bytes:
        """More text."""
        return self._chunk({"content": text}, logprobs=logprobs)

    def end(self, said: CompletedResponse) -> bytes:
        """The calls, why it ends, and what it has cost if that was asked."""
        calls = [{"index": index, **_call(call)} for index, call in enumerate(said.calls)]
        called = b"".join(self._chunk({"tool_calls": [call]}) for call in calls)
        last = called + self._chunk({}, finish_reason(said), x_cyxnode=origin(said))
        return last + self.stream.close(said, partial(self._frame, "chat.completion.chunk"))

    def broken(self, error: CyxError) -> bytes:
        """An error that clients raise."""
        return event(error_body(error))

    def _chunk(
        self, delta: dict[str, Any], reason: str | None = None, logprobs: Sequence[Odds] = (), **more: object
    ) -> bytes:
        choice = {"index": self.index, "delta": delta, "logprobs": _weighed(logprobs), "finish_reason": reason}
        return event(self._frame("chat.completion.chunk", [choice], **more))

    def _frame(self, kind: str, choices: list[object], **more: object) -> dict[str, object]:
        return {
            "id": self.name, "object": kind, "created": self.created, "model": self.model, "choices": choices, **more,
        }  # fmt: skip


def _weighed(logprobs: Sequence[Odds]) -> object:
    return {"content": entries(logprobs), "refusal": None} if logprobs else None


def _call(call: ResponseToolCall) -> dict[str, Any]:
    arguments = msgspec.json.encode(call.arguments).decode()
    return {"id": call.id, "type": "function", "function": {"name": call.name, "arguments": arguments}}

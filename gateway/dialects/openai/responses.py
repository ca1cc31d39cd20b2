"""OpenAI's `POST /v1/responses`. The gateway stores no conversations, so each request carries the whole dialogue."""

from __future__ import annotations

from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta
from starlette.requests import Request

from ....protocol.errors import LocalError
from ....protocol.inference import Turn
from ...routes.declaration import EVENTS, JSON, route
from ...routing.request import InferenceRequest
from ..content import Content, content_turn, parse_content
from ..dialogue import DialogueMessage, earlier_call, turn_of
from ..ignored import InferenceBody
from ..logprobs import parse_logprobs
from ..notices import note_ignored
from ..reply import Answer, Generation, ReplyApp
from ..sampling import Probability, SamplingFields, Temperature
from ..tasks import Text, parse_output_schema, task_of
from ..thinking import Switch, effort_of, thinking_of
from ..tools import Tools, allowed_tools, tools_of, unsupported_tool
from .response_script import ResponsesApiFormatter
from .response_tools import ResponseTools, is_hosted

NEUTRAL_VALUES: dict[str, tuple[Any, ...]] = {
    "background": (False,),
    "background_options": (),
    "conversation": (),
    "moderation": (),
    "previous_response_id": (),
    "prompt": (),
}
LOGPROBS = "message.output_text.logprobs"
IGNORED_FIELDS = frozenset(
    [
        "access_programs",
        "client_metadata",
        "context_management",
        "image",
        "max_tool_calls",
        "metadata",
        "prompt_cache_key",
        "prompt_cache_options",
        "prompt_cache_retention",
        "safety_identifier",
        "service_tier",
        "storage_routing",
        "store",
        "stream_options",
        "truncation",
        "user",
    ]
)
"""Hints, and fields that control OpenAI's own service. A dialogue that is too long is refused, never truncated."""
_IGNORED_ITEMS = frozenset(
    [
        # Not part of the dialogue.
        "additional_tools",
        "configuration_update",
        "reasoning_deadline",
        # Earlier calls of hosted tools.
        "clock_call",
        "clock_call_output",
        "code_interpreter_call",
        "file_search_call",
        "image_generation_call",
        "mcp_call",
        "mcp_list_tools",
        "web_search_call",
    ]
)


class Item(msgspec.Struct, kw_only=True):
    """An input item: a message, earlier reasoning, an earlier tool call or its output, or further tools."""

    type: str = "message"
    role: Literal["system", "developer", "user", "assistant"] = "user"
    content: Content = None
    id: str = ""
    call_id: str = ""
    summary: Content = None
    name: str = ""
    namespace: str = ""
    arguments: str | dict[str, Any] = ""
    input: str = ""
    output: str | list[Any] | dict[str, Any] | None = None
    tools: list[dict[str, Any]] = []
    reasoning: Switch = None
    current_time: str = ""

    @property
    def is_ignored(self) -> bool:
        """Whether the model does not see this item. That includes reasoning that only OpenAI can decrypt."""
        return self.type in _IGNORED_ITEMS or (self.type == "reasoning" and not (self.content or self.summary))

    def turn(self, where: str, tools: ResponseTools) -> Turn:
        """Convert this item to a dialogue turn. Raises LocalError if its type is not supported."""
        kind = "item_reference" if self.type == "message" and self.id and self.content is None else self.type
        match kind:
            case "message":
                return turn_of(DialogueMessage(role=self.role, content=self.content), where)
            case "function_call" | "custom_tool_call" | "tool_search_call":
                name = tools.shown_name("tool_search" if kind == "tool_search_call" else self.name, self.namespace)
                arguments = {"input": self.input} if kind == "custom_tool_call" else self.arguments
                return Turn("assistant", "", calls=(earlier_call(name, arguments, self.call_id),))
            case "reasoning":
                parts = parse_content(self.content or self.summary, f"{where}.content")
                return Turn("assistant", "", reasoning=content_turn("assistant", parts, where, "\n\n").text)
            case "function_call_output" | "custom_tool_call_output":
                result = content_turn("tool", parse_content(self.output, f"{where}.output"), where)
                return msgspec.structs.replace(result, call_id=self.call_id)
            case "tool_search_output":
                return Turn("tool", ", ".join(str(tool.get("name", "")) for tool in self.tools), call_id=self.call_id)
            case "current_time_reminder":
                return Turn("system", f"The current time is {self.current_time}.")
        fix = "send the conversation itself, as messages and function calls"
        raise LocalError(f"{kind[:64]!r} is not a supported type of item", field=where, fix=fix)


class ResponseToolChoice(msgspec.Struct, omit_defaults=True):
    """The tool that the model must call, or the tools that it may call."""

    type: str = ""
    name: str = ""
    mode: str = ""
    tools: list[dict[str, Any]] = []


FunctionOrOther = Annotated[
    dict[str, Any],
    Meta(
        extra_json_schema={
            "anyOf": [
                {
                    "properties": {
                        "type": {"enum": ["function", None]},
                        "name": {"type": "string"},
                        "description": {"type": ["string", "null"]},
                        "parameters": {"type": ["object", "null"]},
                    },
                    "required": ["name"],
                },
                {"properties": {"type": {"not": {"const": "function"}}}, "required": ["type"]},
            ]
        }
    ),
]
"""A tool definition of any type. `ResponseTools` validates it."""


class TextOptions(msgspec.Struct, frozen=True):
    """Output text options. Verbosity is a hint that a model may ignore."""

    format: dict[str, Any] = {}
    verbosity: str | None = None


class ResponseFields(msgspec.Struct, kw_only=True):
    """A request to the Responses API. `include` supports only logprobs."""

    model: str
    input: Text | list[Item]
    instructions: str = ""
    max_output_tokens: int | None = None
    temperature: Temperature | None = None
    top_p: Probability | None = None
    text: TextOptions = TextOptions()
    tools: list[FunctionOrOther] = []
    tool_choice: str | ResponseToolChoice = "auto"
    parallel_tool_calls: bool = True
    include: list[str] = []
    top_logprobs: int | None = None
    stream: bool = False
    reasoning: Switch = None


def _is_skipped(parent: str, item: dict[str, Any]) -> bool:
    if parent == "tools":
        return is_hosted(item)
    return parent == "input" and str(item.get("type")) in _IGNORED_ITEMS - {"additional_tools", "configuration_update"}


RESPONSE = InferenceBody(ResponseFields, NEUTRAL_VALUES, IGNORED_FIELDS, skips=_is_skipped)


def _tool_config(body: ResponseFields, request_tools: ResponseTools) -> Tools:
    functions = request_tools.functions
    forced_name = ""
    match body.tool_choice:
        case str() as choice:
            pass
        case ResponseToolChoice(type="" | "function" | "custom", name=name) if name:
            choice = "required"
            forced_name = request_tools.shown_name(name)
        case ResponseToolChoice(type="allowed_tools", mode=choice, tools=allowed):
            names = [
                request_tools.shown_name(str(tool.get("name")), str(tool.get("namespace") or "")) for tool in allowed
            ]
            functions = allowed_tools(functions, names)
        case other:
            raise unsupported_tool(other.type, "tool_choice")
    return tools_of(functions, choice, forced_name, single=not body.parallel_tool_calls)


@route("POST", "/v1/responses", RESPONSE, media=(JSON, EVENTS))
async def respond(answer: Answer, request: Request) -> ReplyApp:
    """Create a response (OpenAI Responses API). The gateway stores no conversation state.

    Tools may also be `custom`, a `namespace` or a client's `tool_search`. A custom tool's grammar is shown to the
    model, not enforced.
    """
    body = await RESPONSE.read(request)
    items = [Item(content=body.input)] if isinstance(body.input, str) else body.input
    request_tools = ResponseTools()
    request_tools.add(body.tools, "tools")
    for index, item in enumerate(items):
        if item.type in ("additional_tools", "tool_search_output"):
            request_tools.add(item.tools, f"input[{index}].tools")
    turns = [Turn("system", body.instructions)] if body.instructions else []
    turns += [
        item.turn(f"input[{position}]", request_tools) for position, item in enumerate(items) if not item.is_ignored
    ]
    tools = _tool_config(body, request_tools)
    sampling = SamplingFields(temperature=body.temperature, top_p=body.top_p).sampling
    logprobs = parse_logprobs(LOGPROBS in body.include or bool(body.top_logprobs), body.top_logprobs)
    switches = *(item.reasoning for item in reversed(items)), body.reasoning
    task = task_of(
        turns,
        tokens=body.max_output_tokens,
        tools=tools,
        output_schema=await parse_output_schema(body.text.format, "text.format", request.scope),
        sampling=sampling,
        logprobs=logprobs,
        thinking=thinking_of(*switches),
        effort=effort_of(*switches),
    )
    note_ignored(request.scope, (f"include.{name}" for name in body.include if name != LOGPROBS))
    if tools.required and body.text.format:
        note_ignored(request.scope, ["text.format"])
    echoed_fields: dict[str, object] = {
        "instructions": body.instructions or None,
        "max_output_tokens": body.max_output_tokens,
        "model": body.model,
        "parallel_tool_calls": body.parallel_tool_calls,
        "temperature": body.temperature,
        "text": {"format": body.text.format or {"type": "text"}},
        "tool_choice": body.tool_choice,
        "tools": [tool for tool in body.tools if not is_hosted(tool)],
        "top_logprobs": body.top_logprobs,
        "top_p": body.top_p,
    }
    prompt = InferenceRequest(body.model, task)
    return ReplyApp(answer, [Generation(prompt, ResponsesApiFormatter(echoed_fields, request_tools))], body.stream)

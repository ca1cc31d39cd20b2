"""`POST /v1/responses`: the whole dialogue comes with each request, since the gateway keeps none."""

from __future__ import annotations

from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta
from starlette.requests import Request

from ....protocol.errors import LocalError
from ....protocol.inference import Turn
from ...routing.response_stream import InferenceRequest
from ..fields import Body
from ..logprobs import wanted
from ..reply import Answer, ReplyApp, Voice
from ..sampling import SamplingFields, Share, Temperature
from ..tasks import Content, DialogueMessage, Text, form_of, task_of, text_of, turn_of
from ..thinking import Switch, thinking_of
from ..tools import Tools, allowed_tools, call_text, result_text, tools_of, unsupported_tool
from .response_script import ResponseScript
from .response_tools import ResponseTools, is_hosted

NEUTRAL: dict[str, tuple[Any, ...]] = {
    "background": (False,),
    "background_options": (),
    "conversation": (),
    "moderation": (),
    "previous_response_id": (),
    "prompt": (),
}
LOGPROBS = "message.output_text.logprobs"
HARMLESS = frozenset(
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
"""They steer how OpenAI runs its service, or are hints. A dialogue that is too long is refused, never cut."""
_IGNORED_ITEMS = frozenset(
    [
        "additional_tools", "configuration_update",  # they are no part of the dialogue
        "reasoning", "reasoning_deadline",
        "clock_call", "clock_call_output", "code_interpreter_call", "file_search_call", "image_generation_call",
        "mcp_call", "mcp_list_tools", "web_search_call",  # what hosted tools have done for an earlier answer
    ]
)  # fmt: skip


class Item(msgspec.Struct, kw_only=True):
    """An input item: a message, an earlier tool call or its output, or further tools. Earlier reasoning and calls of
    hosted tools are not passed to the model."""

    type: str = "message"
    role: Literal["system", "developer", "user", "assistant"] = "user"
    content: Content = None
    id: str = ""
    name: str = ""
    namespace: str = ""
    arguments: str | dict[str, Any] = ""
    input: str = ""
    output: str | list[Any] | dict[str, Any] | None = None
    tools: list[dict[str, Any]] = []
    reasoning: Switch = None
    current_time: str = ""

    def turn(self, where: str, tools: ResponseTools) -> Turn:
        """Its text, for what it is. Raises LocalError for a type that is not supported."""
        kind = "item_reference" if self.type == "message" and self.id and self.content is None else self.type
        match kind:
            case "message":
                return turn_of(DialogueMessage(role=self.role, content=self.content), where)
            case "function_call" | "custom_tool_call" | "tool_search_call":
                name = tools.shown_name("tool_search" if kind == "tool_search_call" else self.name, self.namespace)
                arguments = {"input": self.input} if kind == "custom_tool_call" else self.arguments
                return Turn("assistant", call_text(name, arguments))
            case "function_call_output" | "custom_tool_call_output":
                return Turn("user", result_text(text_of(self.output, f"{where}.output")))
            case "tool_search_output":
                return Turn("user", result_text(", ".join(str(tool.get("name", "")) for tool in self.tools)))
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
"""See `ResponseTools`."""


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
    top_p: Share | None = None
    text: TextOptions = TextOptions()
    tools: list[FunctionOrOther] = []
    tool_choice: str | ResponseToolChoice = "auto"
    parallel_tool_calls: bool = True
    include: list[str] = []
    top_logprobs: int | None = None
    stream: bool = False
    reasoning: Switch = None


RESPONSE = Body(ResponseFields, NEUTRAL, HARMLESS)


def _tools(asked: ResponseFields, offered: ResponseTools) -> Tools:
    functions = offered.functions
    only = ""
    match asked.tool_choice:
        case str() as choice:
            pass
        case ResponseToolChoice(type="" | "function" | "custom", name=name) if name:
            choice = "required"
            only = offered.shown_name(name)
        case ResponseToolChoice(type="allowed_tools", mode=choice, tools=allowed):
            names = [offered.shown_name(str(one.get("name")), str(one.get("namespace") or "")) for one in allowed]
            functions = allowed_tools(functions, names)
        case other:
            raise unsupported_tool(other.type, "tool_choice")
    form = form_of(asked.text.format, "text.format")
    return tools_of(functions, choice, only, single=not asked.parallel_tool_calls, answer=form)


async def respond(answer: Answer, request: Request) -> ReplyApp:
    """Create a response (OpenAI Responses API). The gateway stores no conversation state."""
    asked = await RESPONSE.read(request)
    items = [Item(content=asked.input)] if isinstance(asked.input, str) else asked.input
    offered = ResponseTools()
    offered.add(asked.tools, "tools")
    for index, item in enumerate(items):
        if item.type in ("additional_tools", "tool_search_output"):
            offered.add(item.tools, f"input[{index}].tools")
    said = [Turn("system", asked.instructions)] if asked.instructions else []
    said += [item.turn(f"input[{at}]", offered) for at, item in enumerate(items) if item.type not in _IGNORED_ITEMS]
    tools = _tools(asked, offered)
    sampling = SamplingFields(temperature=asked.temperature, top_p=asked.top_p).sampling
    odds = wanted(LOGPROBS in asked.include or bool(asked.top_logprobs), asked.top_logprobs)
    thinking = thinking_of(*(item.reasoning for item in reversed(items)), asked.reasoning)
    task = task_of(
        said, tokens=asked.max_output_tokens, tools=tools, sampling=sampling, logprobs=odds, thinking=thinking
    )
    told: dict[str, object] = {
        "instructions": asked.instructions or None,
        "max_output_tokens": asked.max_output_tokens,
        "model": asked.model,
        "parallel_tool_calls": asked.parallel_tool_calls,
        "temperature": asked.temperature,
        "text": {"format": asked.text.format or {"type": "text"}},
        "tool_choice": asked.tool_choice,
        "tools": [tool for tool in asked.tools if not is_hosted(tool)],
        "top_logprobs": asked.top_logprobs,
        "top_p": asked.top_p,
    }
    return ReplyApp(
        answer, [Voice(InferenceRequest(asked.model, task), ResponseScript(told, offered))], asked.stream, tools
    )

"""Anthropic's `POST /v1/messages` and `POST /v1/messages/count_tokens`."""

from __future__ import annotations

from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta
from starlette.requests import Request
from starlette.responses import Response

from ....protocol.errors import LocalError
from ....protocol.inference import InferTask, Turn
from ...routing.market import Market
from ...routing.response_stream import InferenceRequest
from ..fields import Body
from ..reply import Answer, Generation, ReplyApp, json_response
from ..sampling import Probability, SamplingFields, SamplingOptions, Temperature
from ..tasks import (
    Content,
    DialogueMessage,
    Messages,
    parse_output_schema,
    parse_stop_sequences,
    task_of,
    text_of,
    turn_of,
)
from ..thinking import Switch, thinking_of
from ..tools import Tool, Tools, call_text, result_text, tools_of, unsupported_tool
from .message_script import MessageFormatter

NEUTRAL_VALUES: dict[str, tuple[Any, ...]] = {
    "compaction": (),
    "container": (),
    "mcp_servers": ([],),
    "thread": (),
}
IGNORED_FIELDS = frozenset(
    [
        "betas",
        "billing_policy",
        "cache_control",
        "context_management",
        "diagnostics",
        "fallback_credit_token",
        "fallbacks",
        "inference_geo",
        "metadata",
        "service_tier",
        "speed",
        "user_profile_id",
        "workspace_id",
    ]
)
"""Fields that only control how Anthropic runs its own service."""
_DEPTH_MAX = 3  # nesting of content blocks: a message, a tool result, a document
_SERVER_TOOLS = ("advisor", "code_execution", "tool_search", "web_fetch", "web_search")  # prefixes of their types
_IGNORED_BLOCKS = (
    "thinking",
    "redacted_thinking",
    "server_tool_use",
    "mcp_tool_listing",
    *(f"{tool}_tool_result" for tool in (*_SERVER_TOOLS, "bash_code_execution", "text_editor_code_execution")),
)
"""Blocks of earlier responses that the model does not see: reasoning, and server tools' calls and results."""


class OutputConfig(msgspec.Struct, frozen=True):
    """Output options. `effort` is a hint that a non-reasoning model may ignore."""

    format: dict[str, Any] | None = None
    effort: str | None = None


class InputTool(msgspec.Struct):
    """A client-side tool. Anthropic's server-side tools are ignored, and its built-in client tools are refused."""

    name: str = ""
    input_schema: dict[str, Any] | None = None
    description: str = ""
    type: str = "custom"

    def function(self, where: str) -> Tool:
        """Convert this tool to a function. Raises LocalError if it is built in or incomplete."""
        if self.type != "custom":
            raise unsupported_tool(self.type, where)
        if not self.name or self.input_schema is None:
            raise LocalError("is not a valid tool", field=where, fix="give its name and input_schema")
        return Tool(name=self.name, description=self.description, parameters=self.input_schema)


class Choice(msgspec.Struct, frozen=True):
    """Whether a tool has to be called, and which."""

    type: Literal["auto", "any", "tool", "none"] = "auto"
    name: str = ""
    disable_parallel_tool_use: bool = False


class Dialogue(msgspec.Struct, kw_only=True):
    """The model's input. A final assistant message prefills the response."""

    model: str
    messages: Messages
    system: Content = None
    output_config: OutputConfig = OutputConfig()
    tools: list[InputTool] = []
    tool_choice: Choice = Choice()
    thinking: Switch = None

    @property
    def tool_config(self) -> Tools:
        """The client's tools, with the output schema for a response that calls none."""
        choice = self.tool_choice
        return tools_of(
            [
                tool.function(f"tools[{index}]")
                for index, tool in enumerate(self.tools)
                if not tool.type.startswith(_SERVER_TOOLS)
            ],
            "required" if choice.type == "tool" else choice.type,
            choice.name,
            single=choice.disable_parallel_tool_use,
            output_schema=parse_output_schema(self.output_config.format, "output_config.format"),
        )

    def task(self, tokens: int, sampling: SamplingOptions) -> InferTask:
        """Build the inference task for a response of at most `tokens` tokens."""
        system = text_of(self.system, "system")
        turns = [Turn("system", system)] if system else []
        turns += [_turn(entry, f"messages[{index}]") for index, entry in enumerate(self.messages)]
        return task_of(
            turns, tokens=tokens, tools=self.tool_config, sampling=sampling, thinking=thinking_of(self.thinking)
        )


class MessageFields(Dialogue, kw_only=True):
    """A request to Anthropic's Messages API."""

    max_tokens: Annotated[int, Meta(ge=1)]
    temperature: Temperature | None = None
    top_p: Probability | None = None
    top_k: int | None = None
    stop_sequences: list[str] | None = None
    stream: bool = False


COUNT_TOKENS = Body(Dialogue, NEUTRAL_VALUES, IGNORED_FIELDS)
MESSAGE = Body(MessageFields, NEUTRAL_VALUES, IGNORED_FIELDS)


async def message(answer: Answer, request: Request) -> ReplyApp:
    """Create a message (Anthropic API)."""
    body = await MESSAGE.read(request)
    sampling = SamplingFields(temperature=body.temperature, top_p=body.top_p, top_k=body.top_k).sampling
    task = body.task(body.max_tokens, sampling)
    prompt = InferenceRequest(body.model, task, parse_stop_sequences(body.stop_sequences, "stop_sequences"))
    return ReplyApp(answer, [Generation(prompt, MessageFormatter(body.model))], body.stream, body.tool_config)


async def count_tokens(market: Market, request: Request) -> Response:
    """Estimate the number of input tokens from earlier requests, since only nodes have the tokenizer."""
    body = await COUNT_TOKENS.read(request)
    providers = await market.find(body.model)
    return json_response(
        {"input_tokens": market.token_estimator.estimate(providers.model, body.task(1, SamplingFields().sampling))}
    )


def _turn(message: DialogueMessage, where: str) -> Turn:
    """Convert a message to a turn, rendering its tool calls and tool results as text."""
    if isinstance(message.content, list):
        blocks = [
            _block_text(block, f"{where}.content[{index}]")
            for index, block in enumerate(message.content)
            if block.get("type") not in _IGNORED_BLOCKS
        ]
        return turn_of(msgspec.structs.replace(message, content="\n".join(blocks)), where)
    return turn_of(message, where)


def _block_text(block: object, where: str) -> str:
    match block:
        case {"type": "tool_use" | "mcp_tool_use", "name": str() as name, "input": dict() as arguments}:
            return call_text(name, arguments)
        case {"type": "tool_result" | "mcp_tool_result", **rest}:
            prefix = "error: " if rest.get("is_error") is True or rest.get("status") == "failed" else ""
            return result_text(prefix + _nested_text(rest.get("content"), f"{where}.content"))
        case {
            "type": "document",
            "source": {"type": "text", "data": text} | {"type": "content", "content": text},
            **rest,
        }:
            return _join_lines(rest.get("title"), rest.get("context"), _nested_text(text, f"{where}.source"))
        case {"type": "search_result", "content": text, **rest}:
            return _join_lines(rest.get("title"), rest.get("source"), _nested_text(text, f"{where}.content"))
        case {"type": "tool_reference", "tool_name": str() as text} | {"type": "compaction", "content": str() as text}:
            return str(text)
    return text_of([block], where)


def _nested_text(content: object, where: str) -> str:
    """Return the text of content that is nested in another block."""
    if not isinstance(content, list) or where.count(".") > _DEPTH_MAX:
        return text_of(content, where)
    return "\n".join(_block_text(block, f"{where}[{index}]") for index, block in enumerate(content))


def _join_lines(*texts: object) -> str:
    return "\n".join(str(text) for text in texts if text)

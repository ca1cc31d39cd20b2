"""`POST /v1/messages`, and how many tokens one would have."""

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
from ..reply import Answer, ReplyApp, Voice, written
from ..sampling import SamplingFields, SamplingOptions, Share, Temperature
from ..tasks import Content, DialogueMessage, Messages, form_of, stop_words, task_of, text_of, turn_of
from ..thinking import Switch, thinking_of
from ..tools import Tool, Tools, call_text, result_text, tools_of, unsupported_tool
from .message_script import MessageScript

NEUTRAL: dict[str, tuple[Any, ...]] = {
    "compaction": (),
    "container": (),
    "mcp_servers": ([],),
    "thread": (),
}
HARMLESS = frozenset(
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
"""They steer how Anthropic runs its service."""
_DEPTH_MAX = 3  # of blocks within blocks: a message, a tool's result, a document
_SERVER_TOOLS = ("advisor", "code_execution", "tool_search", "web_fetch", "web_search")  # how their types begin
_IGNORED_BLOCKS = (
    "thinking", "redacted_thinking", "server_tool_use", "mcp_tool_listing",
    *(f"{tool}_tool_result" for tool in (*_SERVER_TOOLS, "bash_code_execution", "text_editor_code_execution")),
)  # fmt: skip
"""Of earlier answers: their reasoning, and what server tools have done for them."""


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
        """Raises LocalError."""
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
    def offered(self) -> Tools:
        """The tools, and the form of an answer without them."""
        choice = self.tool_choice
        return tools_of(
            [
                one.function(f"tools[{at}]")
                for at, one in enumerate(self.tools)
                if not one.type.startswith(_SERVER_TOOLS)
            ],
            "required" if choice.type == "tool" else choice.type,
            choice.name,
            single=choice.disable_parallel_tool_use,
            answer=form_of(self.output_config.format, "output_config.format"),
        )

    def task(self, tokens: int, sampling: SamplingOptions) -> InferTask:
        """Of the longest answer."""
        system = text_of(self.system, "system")
        said = [Turn("system", system)] if system else []
        said += [_turn(one, f"messages[{index}]") for index, one in enumerate(self.messages)]
        return task_of(said, tokens=tokens, tools=self.offered, sampling=sampling, thinking=thinking_of(self.thinking))


class MessageFields(Dialogue, kw_only=True):
    """A request to Anthropic's Messages API."""

    max_tokens: Annotated[int, Meta(ge=1)]
    temperature: Temperature | None = None
    top_p: Share | None = None
    top_k: int | None = None
    stop_sequences: list[str] | None = None
    stream: bool = False


COUNTED = Body(Dialogue, NEUTRAL, HARMLESS)
MESSAGE = Body(MessageFields, NEUTRAL, HARMLESS)


async def message(answer: Answer, request: Request) -> ReplyApp:
    """Create a message (Anthropic API)."""
    asked = await MESSAGE.read(request)
    sampling = SamplingFields(temperature=asked.temperature, top_p=asked.top_p, top_k=asked.top_k).sampling
    task = asked.task(asked.max_tokens, sampling)
    prompt = InferenceRequest(asked.model, task, stop_words(asked.stop_sequences, "stop_sequences"))
    return ReplyApp(answer, [Voice(prompt, MessageScript(asked.model))], asked.stream, asked.offered)


async def count_tokens(market: Market, request: Request) -> Response:
    """Estimate the number of input tokens from earlier requests, since only nodes have the tokenizer."""
    asked = await COUNTED.read(request)
    served = await market.find(asked.model)
    return written(
        {"input_tokens": market.token_estimator.measure(served.model, asked.task(1, SamplingFields().sampling))}
    )


def _turn(message: DialogueMessage, where: str) -> Turn:
    """Its text, where calls of tools and what they have brought stand among the blocks."""
    if isinstance(message.content, list):
        blocks = [
            _block(block, f"{where}.content[{index}]")
            for index, block in enumerate(message.content)
            if block.get("type") not in _IGNORED_BLOCKS
        ]
        return turn_of(msgspec.structs.replace(message, content="\n".join(blocks)), where)
    return turn_of(message, where)


def _block(block: object, where: str) -> str:
    match block:
        case {"type": "tool_use" | "mcp_tool_use", "name": str() as name, "input": dict() as arguments}:
            return call_text(name, arguments)
        case {"type": "tool_result" | "mcp_tool_result", **rest}:
            failed = "error: " if rest.get("is_error") is True or rest.get("status") == "failed" else ""
            return result_text(failed + _blocks(rest.get("content"), f"{where}.content"))
        case {
            "type": "document",
            "source": {"type": "text", "data": text} | {"type": "content", "content": text},
            **rest,
        }:
            return _lines(rest.get("title"), rest.get("context"), _blocks(text, f"{where}.source"))
        case {"type": "search_result", "content": text, **rest}:
            return _lines(rest.get("title"), rest.get("source"), _blocks(text, f"{where}.content"))
        case {"type": "tool_reference", "tool_name": str() as text} | {"type": "compaction", "content": str() as text}:
            return str(text)
    return text_of([block], where)


def _blocks(content: object, where: str) -> str:
    """Within another block."""
    if not isinstance(content, list) or where.count(".") > _DEPTH_MAX:
        return text_of(content, where)
    return "\n".join(_block(block, f"{where}[{index}]") for index, block in enumerate(content))


def _lines(*texts: object) -> str:
    return "\n".join(str(text) for text in texts if text)

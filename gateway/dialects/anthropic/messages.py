"""Anthropic's `POST /v1/messages` and `POST /v1/messages/count_tokens`."""

from __future__ import annotations

from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta
from starlette.requests import Request
from starlette.responses import Response

from ....protocol.errors import LocalError
from ....protocol.inference import InferTask
from ...routes.declaration import EVENTS, JSON, route
from ...routing.market import Market
from ...routing.model_limits import capable_providers
from ...routing.request import InferenceRequest
from ..content import Content, content_turn, parse_content
from ..dialogue import Messages
from ..ignored import InferenceBody
from ..notices import note_ignored, notice_headers
from ..reply import Answer, Generation, ReplyApp, json_response
from ..sampling import Probability, SamplingFields, SamplingOptions, Temperature
from ..tasks import parse_output_schema, task_of, with_stop_sequences
from ..thinking import Switch, effort_of, thinking_of
from ..tools import Tool, Tools, tools_of, unsupported_tool
from .blocks import SERVER_TOOLS, is_skipped, turns_of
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


class OutputConfig(msgspec.Struct, frozen=True):
    """Output options. `effort` sets the level of reasoning, but only `thinking` turns it on."""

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
        """The client's tools and the rules for calling them."""
        choice = self.tool_choice
        return tools_of(
            [
                tool.function(f"tools[{index}]")
                for index, tool in enumerate(self.tools)
                if not tool.type.startswith(SERVER_TOOLS)
            ],
            "required" if choice.type == "tool" else choice.type,
            choice.name,
            single=choice.disable_parallel_tool_use,
        )

    @property
    def asks_for_thinking(self) -> bool:
        """Whether the client expects thinking blocks. Other clients take the first block for the answer."""
        return self.thinking is not None and thinking_of(self.thinking) is not False

    async def task(self, tokens: int, sampling: SamplingOptions) -> InferTask:
        """Build the inference task for a response of at most `tokens` tokens."""
        system = content_turn("system", parse_content(self.system, "system"), "system")
        turns = [system] if system.text else []
        for index, entry in enumerate(self.messages):
            turns += turns_of(entry, f"messages[{index}]")
        return task_of(
            turns,
            tokens=tokens,
            tools=self.tool_config,
            output_schema=await parse_output_schema(self.output_config.format, "output_config.format"),
            sampling=sampling,
            thinking=thinking_of(self.thinking),
            effort=effort_of(self.thinking, self.output_config.effort),
        )


class MessageFields(Dialogue, kw_only=True):
    """A request to Anthropic's Messages API."""

    max_tokens: Annotated[int, Meta(ge=1)]
    temperature: Temperature | None = None
    top_p: Probability | None = None
    top_k: int | None = None
    stop_sequences: list[str] | None = None
    stream: bool = False


COUNT_TOKENS = InferenceBody(Dialogue, NEUTRAL_VALUES, IGNORED_FIELDS, skips=is_skipped)
MESSAGE = InferenceBody(MessageFields, NEUTRAL_VALUES, IGNORED_FIELDS, skips=is_skipped)


@route("POST", "/v1/messages", MESSAGE, media=(JSON, EVENTS))
async def message(answer: Answer, request: Request) -> ReplyApp:
    """Create a message (Anthropic API).

    Reasoning is returned only if the request enables `thinking`; `output_config.effort` sets only its level.
    `input_tokens` leaves out cached tokens, and is 0 in `message_start` if a model server counts only at the end.
    """
    body = await MESSAGE.read(request)
    sampling = SamplingFields(temperature=body.temperature, top_p=body.top_p, top_k=body.top_k).sampling
    task = await body.task(body.max_tokens, sampling)
    if task.tool_choice and body.output_config.format:
        note_ignored(request.scope, ["output_config.format"])
    prompt = InferenceRequest(body.model, with_stop_sequences(task, body.stop_sequences, "stop_sequences"))
    return ReplyApp(
        answer, [Generation(prompt, MessageFormatter(body.model))], body.stream, shows_reasoning=body.asks_for_thinking
    )


@route("POST", "/v1/messages/count_tokens", COUNT_TOKENS, media=(JSON,))
async def count_tokens(market: Market, request: Request) -> Response:
    """Estimate the number of input tokens from earlier requests, since only nodes have the tokenizer."""
    body = await COUNT_TOKENS.read(request)
    task = await body.task(1, SamplingFields().sampling)
    providers = capable_providers(await market.find(body.model), task)
    image_tokens = max((offer.image_tokens or 0 for offer in providers.nodes.values()), default=0)
    tokens = market.token_estimator.estimate(providers.model, task, image_tokens)
    return json_response({"input_tokens": tokens}, headers=notice_headers(request.scope))

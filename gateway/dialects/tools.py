"""Tool calling: functions of the client that a model may ask to run.

The network only carries dialogues, so tools are described and called in text, in the format that most open models were
trained on: a list in the system prompt, and each call as JSON between two tags. A response ends after its calls. If the
client requires a call, constrained decoding guarantees one. Otherwise it depends on the model.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

import msgspec

from ...executor.text.grammar import check_schema
from ...protocol.errors import LocalError
from ...protocol.inference import Turn
from ..limits import TOOLS_MAX
from ..routing.response_stream import CompletedResponse, ResponseToolCall

_OPEN = "<tool_call>"
_CLOSE = "</tool_call>"
_TOOLS_PROMPT = """\
You may call one or more functions to assist with the user query.

You are provided with function signatures within <tools></tools> XML tags:
<tools>
{tools}
</tools>

For each function call, return a json object with function name and arguments within <tool_call></tool_call> XML tags:
<tool_call>
{{"name": <function-name>, "arguments": <args-json-object>}}
</tool_call>"""
_CALL_REQUIRED_PROMPT = """\
Call a function now: answer with a json object of its name and arguments, and with nothing else."""
_CALL_OR_JSON_PROMPT = """\
Answer with json and nothing else: either the name and arguments of a function to call, or what the user asked for."""


class Tool(msgspec.Struct, frozen=True, kw_only=True):
    """A function that the model may call. `parameters` is the JSON schema of its arguments."""

    name: str
    description: str = ""
    parameters: dict[str, Any] | None = None


@dataclass(frozen=True, slots=True)
class Tools:
    """The tools of a request and the rules for calling them.

    With `required`, the model must call a tool. With `single`, it may make at most one call. `output_schema` is the
    JSON schema of a response without a call, or '' for free text.
    """

    tools: tuple[Tool, ...] = ()
    required: bool = False
    single: bool = False
    output_schema: str = ""

    def add_to_prompt(self, turns: Sequence[Turn]) -> list[Turn]:
        """Return the dialogue with the tool descriptions, if there are any, added to its system prompt."""
        if not self.tools:
            return list(turns)
        descriptions = (msgspec.json.encode({"type": "function", "function": tool}).decode() for tool in self.tools)
        text = _TOOLS_PROMPT.format(tools="\n".join(descriptions))
        if self.required:
            text += f"\n\n{_CALL_REQUIRED_PROMPT}"
        elif self.output_schema:
            text += f"\n\n{_CALL_OR_JSON_PROMPT}"
        if turns and turns[0].role == "system":
            return [Turn("system", f"{turns[0].text}\n\n{text}"), *turns[1:]]
        return [Turn("system", text), *turns]

    @property
    def _is_constrained(self) -> bool:
        """Whether there are tools and the whole response is constrained to JSON: a call, or structured output."""
        return bool(self.tools) and (self.required or bool(self.output_schema))

    @property
    def schema(self) -> str:
        """The JSON schema that constrains the response, or '' for none.

        If constrained decoding does not support the tools' parameter schemas, the arguments may be any object.
        """
        if not self._is_constrained:
            return self.output_schema
        output_schema = None if self.required else msgspec.json.decode(self.output_schema)
        schema = _call_schema(
            [(tool.name, tool.parameters or {"type": "object"}) for tool in self.tools], output_schema
        )
        try:
            check_schema(schema)
        except LocalError:
            return _call_schema([(tool.name, {"type": "object"}) for tool in self.tools], output_schema)
        return schema

    def calls_are_complete(self, text: str) -> bool:
        """Return whether a partial response has made all its calls. Only another call may follow a call."""
        if self._is_constrained or not self.tools:
            return False
        _, close_tag, after = text.rpartition(_CLOSE)
        next_text = after.lstrip()[: len(_OPEN)]
        return bool(close_tag) and (self.single or not _OPEN.startswith(next_text))

    def visible_text(self, text: str) -> str:
        """Return the part of a partial response that is certainly not a tool call."""
        if self._is_constrained or not self.tools:
            return "" if self._is_constrained else text
        before, open_tag, _ = text.partition(_OPEN)
        if open_tag:
            return before.rstrip()
        partial_tag_chars = next((size for size in range(len(_OPEN) - 1, 0, -1) if text.endswith(_OPEN[:size])), 0)
        return text[: len(text) - partial_tag_chars].rstrip()

    def extract_calls(self, response: CompletedResponse) -> CompletedResponse:
        """Move the tool calls from a response's text to its `calls`. A response without a valid call keeps its text."""
        if not self.tools:
            return response
        response = replace(response, ended="end") if self.calls_are_complete(response.text) else response
        before, *call_texts = ("", response.text) if self._is_constrained else response.text.split(_OPEN)
        calls = list[ResponseToolCall]()
        for text in call_texts[:1] if self.single else call_texts:
            try:
                call = msgspec.json.decode(text.partition(_CLOSE)[0], type=_GeneratedCall)
            except (msgspec.MsgspecError, RecursionError):
                break
            if call.name not in {tool.name for tool in self.tools}:
                break
            calls.append(ResponseToolCall(call.name, call.arguments))
        return replace(response, text=before.rstrip(), calls=tuple(calls)) if calls else response


class _GeneratedCall(msgspec.Struct):
    name: str
    arguments: dict[str, Any]


def _call_schema(functions: list[tuple[str, dict[str, Any]]], output_schema: dict[str, Any] | None) -> str:
    """Return a schema that matches a call of any of `functions`, or `output_schema`.

    The definitions of `output_schema` are copied to the root, where its references point.
    """
    call_schemas: list[dict[str, Any]] = [
        {
            "type": "object",
            "properties": {"name": {"const": name}, "arguments": arguments},
            "required": ["name", "arguments"],
        }
        for name, arguments in functions
    ]
    if output_schema is None:
        return msgspec.json.encode({"anyOf": call_schemas}).decode()
    definitions = {name: output_schema[name] for name in ("$defs", "definitions") if name in output_schema}
    return msgspec.json.encode({**definitions, "anyOf": [*call_schemas, output_schema]}).decode()


def tools_of(
    tools: Sequence[Tool], choice: str, forced_name: str = "", *, single: bool = False, output_schema: str = ""
) -> Tools:
    """Build a request's tool configuration.

    `choice` is none, auto, required or its alias any. `forced_name` restricts the model to one tool. Raises LocalError
    for any other choice or an unknown tool.
    """
    if choice not in ("none", "auto", "any", "required"):
        raise LocalError(f"is {choice[:64]!r}", field="tool_choice", fix="none, auto, required, or a tool")
    if len(tools) > TOOLS_MAX:
        raise LocalError(f"has {len(tools)} entries", field="tools", fix=f"at most {TOOLS_MAX}")
    chosen = tuple(tool for tool in tools if forced_name in ("", tool.name))
    if choice in ("any", "required") and not tools:
        raise LocalError(
            "requires a tool call, but no function is defined", field="tool_choice", fix="add one to tools"
        )
    if choice == "none" or not tools:
        return Tools(output_schema=output_schema)
    if not chosen:
        raise LocalError(
            f"is not a tool of this request: {forced_name[:64]}",
            field="tool_choice",
            fix="name a function that is listed in tools",
        )
    return Tools(chosen, choice in ("any", "required"), single, output_schema)


def unsupported_tool(kind: str, where: str) -> LocalError:
    """Return the error for an unsupported type of client-side tool."""
    return LocalError(f"{kind[:64]!r} is not a supported type of tool", field=where, fix="describe it as a function")


def allowed_tools(tools: Sequence[Tool], names: Sequence[object]) -> list[Tool]:
    """Return the tools that OpenAI's `allowed_tools` option names."""
    return [tool for tool in tools if tool.name in names]


def call_text(name: str, arguments: str | dict[str, Any]) -> str:
    """Render an earlier tool call as the model would have written it. Arguments that are not JSON stay verbatim."""
    try:
        parsed = msgspec.json.decode(arguments or "{}") if isinstance(arguments, str) else arguments
    except (msgspec.MsgspecError, RecursionError):
        parsed = msgspec.Raw(str(arguments))
    return f"{_OPEN}\n{msgspec.json.encode({'name': name, 'arguments': parsed}).decode()}\n{_CLOSE}"


def result_text(text: str) -> str:
    """Render a tool's result for the model."""
    return f"<tool_response>\n{text}\n</tool_response>"

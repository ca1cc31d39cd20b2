"""Tools: functions of the client that a model may ask for.

The network knows dialogues alone, so tools are told and called in text, in the way that most open models have learnt: a
list in the system text, and each call as JSON between two tags. An answer ends after its calls. Whoever demands one
gets it, since the answer is kept to the form of a call then; whoever leaves it to the model gets what that can.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

import msgspec

from ...executor.text.json_form import json_form
from ...protocol.errors import LocalError
from ...protocol.inference import Turn
from ..limits import TOOLS_MAX
from ..routing.response_stream import CompletedResponse, ResponseToolCall

_OPEN = "<tool_call>"
_CLOSE = "</tool_call>"
_TOLD = """\
You may call one or more functions to assist with the user query.

You are provided with function signatures within <tools></tools> XML tags:
<tools>
{tools}
</tools>

For each function call, return a json object with function name and arguments within <tool_call></tool_call> XML tags:
<tool_call>
{{"name": <function-name>, "arguments": <args-json-object>}}
</tool_call>"""
_DEMANDED = """\
Call a function now: answer with a json object of its name and arguments, and with nothing else."""
_EITHER = """\
Answer with json and nothing else: either the name and arguments of a function to call, or what the user asked for."""


class Tool(msgspec.Struct, frozen=True, kw_only=True):
    """One function. `parameters` is the JSON schema of its arguments."""

    name: str
    description: str = ""
    parameters: dict[str, Any] | None = None


@dataclass(frozen=True, slots=True)
class Tools:
    """`demanded`: a call has to come, and may be of any tool. `single`: no second one may. `answer`: the JSON schema of
    an answer without a call, if it has one. No tools: nothing is told."""

    tools: tuple[Tool, ...] = ()
    demanded: bool = False
    single: bool = False
    answer: str = ""

    def told(self, turns: Sequence[Turn]) -> list[Turn]:
        """The dialogue with the tools in its system text."""
        if not self.tools:
            return list(turns)
        listed = (msgspec.json.encode({"type": "function", "function": tool}).decode() for tool in self.tools)
        text = _TOLD.format(tools="\n".join(listed))
        text += f"\n\n{_DEMANDED}" if self.demanded else f"\n\n{_EITHER}" if self.answer else ""
        if turns and turns[0].role == "system":
            return [Turn("system", f"{turns[0].text}\n\n{text}"), *turns[1:]]
        return [Turn("system", text), *turns]

    @property
    def _kept(self) -> bool:
        """Whether all of an answer is JSON: a call, or what else is wished."""
        return bool(self.tools) and (self.demanded or bool(self.answer))

    @property
    def form(self) -> str:
        """That an answer is kept to, if to any. Arguments of a call are free where their schema says more than a form
        can."""
        if not self._kept:
            return self.answer
        answer = None if self.demanded else msgspec.json.decode(self.answer)
        form = _form([(tool.name, tool.parameters or {"type": "object"}) for tool in self.tools], answer)
        try:
            json_form(form)
        except LocalError:
            return _form([(tool.name, {"type": "object"}) for tool in self.tools], answer)
        return form

    def over(self, text: str) -> bool:
        """Whether an answer that grows has all its calls: only another one may follow the last."""
        if self._kept or not self.tools:
            return False
        _, called, after = text.rpartition(_CLOSE)
        begun = after.lstrip()[: len(_OPEN)]
        return bool(called) and (self.single or not _OPEN.startswith(begun))

    def visible(self, text: str) -> str:
        """What of an answer that grows is text, and surely no call."""
        if self._kept or not self.tools:
            return "" if self._kept else text
        before, found, _ = text.partition(_OPEN)
        if found:
            return before.rstrip()
        begun = next((size for size in range(len(_OPEN) - 1, 0, -1) if text.endswith(_OPEN[:size])), 0)
        return text[: len(text) - begun].rstrip()

    def read(self, said: CompletedResponse) -> CompletedResponse:
        """An answer with the calls in which it ends. What is no call of these tools is text."""
        if not self.tools:
            return said
        said = replace(said, ended="end") if self.over(said.text) else said
        before, *written = ("", said.text) if self._kept else said.text.split(_OPEN)
        calls = list[ResponseToolCall]()
        for text in written[:1] if self.single else written:
            try:
                call = msgspec.json.decode(text.partition(_CLOSE)[0], type=_Written)
            except (msgspec.MsgspecError, RecursionError):
                break
            if call.name not in {tool.name for tool in self.tools}:
                break
            calls.append(ResponseToolCall(call.name, call.arguments))
        return replace(said, text=before.rstrip(), calls=tuple(calls)) if calls else said


class _Written(msgspec.Struct):
    name: str
    arguments: dict[str, Any]


def _form(functions: list[tuple[str, dict[str, Any]]], answer: dict[str, Any] | None) -> str:
    """Of a call, or of `answer`, whose definitions stay where it refers to them."""
    forms: list[dict[str, Any]] = [
        {
            "type": "object",
            "properties": {"name": {"const": name}, "arguments": arguments},
            "required": ["name", "arguments"],
        }
        for name, arguments in functions
    ]
    if answer is None:
        return msgspec.json.encode({"anyOf": forms}).decode()
    shared = {name: answer[name] for name in ("$defs", "definitions") if name in answer}
    return msgspec.json.encode({**shared, "anyOf": [*forms, answer]}).decode()


def tools_of(tools: Sequence[Tool], choice: str, only: str = "", *, single: bool = False, answer: str = "") -> Tools:
    """`choice`: none, auto, or required, which some call any; `only` names the one that is. Raises LocalError for
    another word, or a tool that is not there."""
    if choice not in ("none", "auto", "any", "required"):
        raise LocalError(f"is {choice[:64]!r}", field="tool_choice", fix="none, auto, required, or a tool")
    if len(tools) > TOOLS_MAX:
        raise LocalError(f"are {len(tools)}", field="tools", fix=f"at most {TOOLS_MAX}")
    chosen = tuple(tool for tool in tools if only in ("", tool.name))
    if choice in ("any", "required") and not tools:
        raise LocalError(
            "requires a tool call, but no function is defined", field="tool_choice", fix="add one to tools"
        )
    if choice == "none" or not tools:
        return Tools(answer=answer)
    if not chosen:
        raise LocalError(f"is not a tool of this request: {only[:64]}", field="tool_choice", fix="name one of tools")
    return Tools(chosen, choice in ("any", "required"), single, answer)


def unsupported_tool(kind: str, where: str) -> LocalError:
    """The refusal of a type of tool that the client would run."""
    return LocalError(f"{kind[:64]!r} is not a supported type of tool", field=where, fix="describe it as a function")


def allowed_tools(tools: Sequence[Tool], names: Sequence[object]) -> list[Tool]:
    """Those that OpenAI's `allowed_tools` leaves to the model."""
    return [tool for tool in tools if tool.name in names]


def call_text(name: str, arguments: str | dict[str, Any]) -> str:
    """An earlier call, as the model wrote it. Arguments that are no JSON are kept."""
    try:
        read = msgspec.json.decode(arguments or "{}") if isinstance(arguments, str) else arguments
    except (msgspec.MsgspecError, RecursionError):
        read = msgspec.Raw(str(arguments))
    return f"{_OPEN}\n{msgspec.json.encode({'name': name, 'arguments': read}).decode()}\n{_CLOSE}"


def result_text(text: str) -> str:
    """What a call has brought, for the model to read."""
    return f"<tool_response>\n{text}\n</tool_response>"

"""The tools of a request: functions of the client that a model may ask to run, and the rules for calling them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import msgspec

from ...protocol import inference
from ...protocol.errors import LocalError
from ...protocol.limits.compute import TOOLS_MAX


class Tool(msgspec.Struct, frozen=True, kw_only=True):
    """A function that the model may call. `parameters` is the JSON schema of its arguments."""

    name: str
    description: str = ""
    parameters: dict[str, Any] | None = None

    def definition(self) -> inference.Tool:
        """Return the tool as a task carries it."""
        if not self.parameters:
            return inference.Tool(self.name, self.description)
        return inference.Tool(self.name, self.description, msgspec.json.encode(self.parameters).decode())


@dataclass(frozen=True, slots=True)
class Tools:
    """The tools that the model sees. With `required` it must call one, and with `single` at most one."""

    definitions: tuple[inference.Tool, ...] = ()
    required: bool = False
    single: bool = False


def tools_of(tools: Sequence[Tool], choice: str, forced_name: str = "", *, single: bool = False) -> Tools:
    """Build a request's tool configuration.

    `choice` is none, auto, required or its alias any. `forced_name` restricts the model to one tool. Raises LocalError
    for any other choice or an unknown tool.
    """
    if choice not in ("none", "auto", "any", "required"):
        raise LocalError(f"is {choice[:64]!r}", field="tool_choice", fix="none, auto, required, or a tool")
    if len(tools) > TOOLS_MAX:
        raise LocalError(f"has {len(tools)} entries", field="tools", fix=f"at most {TOOLS_MAX}")
    chosen = tuple(tool.definition() for tool in tools if forced_name in ("", tool.name))
    if choice in ("any", "required") and not tools:
        raise LocalError(
            "requires a tool call, but no function is defined", field="tool_choice", fix="add one to tools"
        )
    if choice == "none" or not tools:
        return Tools()
    if not chosen:
        raise LocalError(
            f"is not a tool of this request: {forced_name[:64]}",
            field="tool_choice",
            fix="name a function that is listed in tools",
        )
    return Tools(chosen, choice in ("any", "required"), single)


def unsupported_tool(kind: str, where: str) -> LocalError:
    """Return the error for an unsupported type of client-side tool."""
    return LocalError(f"{kind[:64]!r} is not a supported type of tool", field=where, fix="describe it as a function")


def allowed_tools(tools: Sequence[Tool], names: Sequence[object]) -> list[Tool]:
    """Return the tools that OpenAI's `allowed_tools` option names."""
    return [tool for tool in tools if tool.name in names]

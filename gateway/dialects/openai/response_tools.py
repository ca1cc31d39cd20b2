"""The tools of a Responses request. The model sees every tool as a function, and its calls are converted back."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import msgspec

from ....extensions.serving.router.response_stream import ResponseToolCall
from ....protocol.errors import LocalError
from ..tools import Tool, unsupported_tool

_FREE_TEXT = {"type": "object", "properties": {"input": {"type": "string"}}, "required": ["input"]}
_BUILT_IN = ("apply_patch", "computer", "computer_use", "computer_use_preview", "local_shell", "shell", "video_read")
"""Tools that run on the client, but that only OpenAI's models know how to call."""


@dataclass(frozen=True, slots=True)
class _ToolEntry:
    kind: str  # function, custom or tool_search
    namespace: str
    name: str
    tool: Tool  # as the model sees it


class ResponseTools:
    """Collects tools from the request and its input items. Methods raise LocalError."""

    def __init__(self) -> None:
        self._by_alias: dict[str, _ToolEntry] = {}
        self._aliases: dict[tuple[str, str], str] = {}

    @property
    def functions(self) -> list[Tool]:
        """The tools as the model sees them."""
        return [entry.tool for entry in self._by_alias.values()]

    def add(self, tools: Sequence[dict[str, Any]], where: str) -> None:
        """Add tools and namespaces of tools.

        Hosted tools such as web search are skipped rather than refused, because coding agents list them in every
        request.
        """
        for index, tool in enumerate(tools):
            if tool.get("type") != "namespace":
                self._add(tool, "", "", f"{where}[{index}]")
                continue
            name = tool.get("name")
            members = tool.get("tools")
            namespace_description = str(tool.get("description") or "")
            if not (
                isinstance(name, str) and isinstance(members, list) and all(type(entry) is dict for entry in members)
            ):
                raise LocalError("is not a namespace", field=f"{where}[{index}]", fix="give its name and its tools")
            for member_index, member in enumerate(members):
                self._add(
                    member,
                    name,
                    "" if member_index else namespace_description,
                    f"{where}[{index}].tools[{member_index}]",
                )

    def _add(self, tool: dict[str, Any], namespace: str, namespace_description: str, where: str) -> None:
        kind = str(tool.get("type") or "function")
        if is_hosted(tool):
            return
        if kind in (*_BUILT_IN, "namespace"):
            raise unsupported_tool(kind, where)
        name = kind if kind == "tool_search" else tool.get("name")
        parameters = _FREE_TEXT if kind == "custom" else tool.get("parameters")
        description = tool.get("description")
        input_format = tool.get("format")
        if not (isinstance(name, str) and isinstance(description, str | None) and isinstance(parameters, dict | None)):
            fix = "give a name, a description as text, and parameters as a JSON schema"
            raise LocalError(f"is not a valid {kind} tool", field=where, fix=fix)
        grammar = input_format.get("definition") if isinstance(input_format, dict) else None
        full_description = "\n".join(
            filter(
                None, [namespace_description, description, grammar and f"The input follows this grammar:\n{grammar}"]
            )
        )
        alias = self._aliases.get((namespace, name), name)
        while (namespace, name) not in self._aliases and alias in self._by_alias:
            alias = f"{namespace or 'functions'}.{alias}"
        self._aliases[namespace, name] = alias
        self._by_alias[alias] = _ToolEntry(
            kind, namespace, name, Tool(name=alias, description=full_description, parameters=parameters)
        )

    def shown_name(self, name: str, namespace: str = "") -> str:
        """Return the name under which the model sees a tool. It gets a prefix if another tool has the same name."""
        return self._aliases.get((namespace, name), name)

    def item_of(self, call: ResponseToolCall) -> dict[str, Any]:
        """Return the output item for a tool call."""
        entry = self._by_alias[call.name]
        head = {"id": f"fc_{call.id}", "status": "completed", "call_id": call.id}
        if entry.kind == "tool_search":
            return {**head, "type": "tool_search_call", "execution": "client", "arguments": call.arguments}
        head |= {"name": entry.name} | ({"namespace": entry.namespace} if entry.namespace else {})
        arguments = msgspec.json.encode(call.arguments).decode()
        if entry.kind == "function":
            return {**head, "type": "function_call", "arguments": arguments}
        text = call.arguments.get("input")
        return {**head, "type": "custom_tool_call", "input": text if isinstance(text, str) else arguments}


def is_hosted(tool: dict[str, Any]) -> bool:
    """Return whether `tool` would run on OpenAI's servers."""
    match tool:
        case {"type": "shell", "environment": {"type": str() as environment}}:
            return environment != "local"
        case {"type": "tool_search" | "video_read"}:
            return tool.get("execution") != "client"
    return (tool.get("type") or "function") not in ("function", "custom", "namespace", *_BUILT_IN)

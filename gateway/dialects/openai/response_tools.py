"""The tools of a Responses request. The model sees each as a function, and its calls go back in the tool's own form."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import msgspec

from ....protocol.errors import LocalError
from ...routing.response_stream import ResponseToolCall
from ..tools import Tool, unsupported_tool

_FREE_TEXT = {"type": "object", "properties": {"input": {"type": "string"}}, "required": ["input"]}
_BUILT_IN = ("apply_patch", "computer", "computer_use", "computer_use_preview", "local_shell", "shell", "video_read")
"""The client would run them, but only OpenAI's models know how to call them."""


@dataclass(frozen=True, slots=True)
class _Offered:
    kind: str  # function, custom or tool_search
    namespace: str
    name: str
    tool: Tool  # as the model sees it


class ResponseTools:
    """Collects tools from the request and its input items. Methods raise LocalError."""

    def __init__(self) -> None:
        self._by_shown: dict[str, _Offered] = {}
        self._shown: dict[tuple[str, str], str] = {}

    @property
    def functions(self) -> list[Tool]:
        """For the model."""
        return [one.tool for one in self._by_shown.values()]

    def add(self, tools: Sequence[dict[str, Any]], where: str) -> None:
        """Hosted tools, such as a web search, are skipped: coding tools name them in every request."""
        for index, tool in enumerate(tools):
            if tool.get("type") != "namespace":
                self._add(tool, "", "", f"{where}[{index}]")
                continue
            name = tool.get("name")
            members = tool.get("tools")
            about = str(tool.get("description") or "")
            if not (isinstance(name, str) and isinstance(members, list) and all(type(one) is dict for one in members)):
                raise LocalError("is not a namespace", field=f"{where}[{index}]", fix="give its name and its tools")
            for place, member in enumerate(members):
                self._add(member, name, "" if place else about, f"{where}[{index}].tools[{place}]")

    def _add(self, tool: dict[str, Any], namespace: str, about: str, where: str) -> None:
        kind = str(tool.get("type") or "function")
        if is_hosted(tool):
            return
        if kind in (*_BUILT_IN, "namespace"):
            raise unsupported_tool(kind, where)
        name = kind if kind == "tool_search" else tool.get("name")
        parameters = _FREE_TEXT if kind == "custom" else tool.get("parameters")
        description = tool.get("description")
        form = tool.get("format")
        if not (isinstance(name, str) and isinstance(description, str | None) and isinstance(parameters, dict | None)):
            fix = "give a name, a description as text, and parameters as a JSON schema"
            raise LocalError(f"is not a valid {kind} tool", field=where, fix=fix)
        grammar = form.get("definition") if isinstance(form, dict) else None
        told = "\n".join(filter(None, [about, description, grammar and f"The input follows this grammar:\n{grammar}"]))
        shown = self._shown.get((namespace, name), name)
        while (namespace, name) not in self._shown and shown in self._by_shown:
            shown = f"{namespace or 'functions'}.{shown}"
        self._shown[namespace, name] = shown
        self._by_shown[shown] = _Offered(
            kind, namespace, name, Tool(name=shown, description=told, parameters=parameters)
        )

    def shown_name(self, name: str, namespace: str = "") -> str:
        """What the model calls a tool: its own name, unless another tool has taken that."""
        return self._shown.get((namespace, name), name)

    def item_of(self, call: ResponseToolCall) -> dict[str, Any]:
        """The output item of a call."""
        offered = self._by_shown[call.name]
        head = {"id": f"fc_{call.id}", "status": "completed", "call_id": call.id}
        if offered.kind == "tool_search":
            return {**head, "type": "tool_search_call", "execution": "client", "arguments": call.arguments}
        head |= {"name": offered.name} | ({"namespace": offered.namespace} if offered.namespace else {})
        arguments = msgspec.json.encode(call.arguments).decode()
        if offered.kind == "function":
            return {**head, "type": "function_call", "arguments": arguments}
        text = call.arguments.get("input")
        return {**head, "type": "custom_tool_call", "input": text if isinstance(text, str) else arguments}


def is_hosted(tool: dict[str, Any]) -> bool:
    """Whether OpenAI's servers would run it."""
    match tool:
        case {"type": "shell", "environment": {"type": str() as place}}:
            return place != "local"
        case {"type": "tool_search" | "video_read"}:
            return tool.get("execution") != "client"
    return (tool.get("type") or "function") not in ("function", "custom", "namespace", *_BUILT_IN)

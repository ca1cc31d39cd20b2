"""Converts the content blocks of Anthropic's messages to turns."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from ....protocol.inference import Turn
from ..content import Part, content_turn, parse_content, parse_part
from ..dialogue import DialogueMessage, earlier_call, turn_of

_DEPTH_MAX = 3  # nesting of content blocks: a message, a tool result, a document
SERVER_TOOLS = ("advisor", "code_execution", "tool_search", "web_fetch", "web_search")  # prefixes of their types
_IGNORED_BLOCKS = (
    "redacted_thinking",
    "server_tool_use",
    "mcp_tool_listing",
    *(f"{tool}_tool_result" for tool in (*SERVER_TOOLS, "bash_code_execution", "text_editor_code_execution")),
)
"""Blocks of earlier responses that the model does not see: encrypted reasoning, and server tools' calls and results."""


def is_skipped(parent: str, item: dict[str, Any]) -> bool:
    """Return whether the model does not see an item of a request's `tools` or `content`."""
    kind = str(item.get("type"))
    return kind.startswith(SERVER_TOOLS) if parent == "tools" else kind in _IGNORED_BLOCKS


def turns_of(message: DialogueMessage, where: str) -> list[Turn]:
    """Return a turn for each thinking block, call and result of a message, and then one for its other content."""
    if not isinstance(message.content, list):
        return [turn_of(message, where)]
    turns = list[Turn]()
    parts = list[Part]()
    for index, block in enumerate(message.content):
        path = f"{where}.content[{index}]"
        match block:
            case {"type": "thinking"}:
                if message.role == "assistant":
                    turns.append(Turn("assistant", "", reasoning=str(block.get("thinking") or "")))
            case {"type": "tool_use" | "mcp_tool_use", "name": str() as name, "input": dict() as arguments}:
                turns.append(Turn("assistant", "", calls=(earlier_call(name, arguments, str(block.get("id") or "")),)))
            case {"type": "tool_result" | "mcp_tool_result"}:
                turns.append(_result_turn(block, path))
            case _ if block.get("type") not in _IGNORED_BLOCKS:
                parts += _block_parts(block, path)
    if any(parts) or not turns:
        turn = turn_of(replace(message, content=None), where)
        content = content_turn(turn.role, [*(turn.images or ()), *parts], where, "\n")
        turns.append(replace(turn, text=content.text, images=content.images))
    return turns


def _result_turn(block: dict[str, Any], where: str) -> Turn:
    parts = _nested_parts(block.get("content"), f"{where}.content")
    if block.get("is_error") is True or block.get("status") == "failed":
        first_text = parts.pop(0) if parts and isinstance(parts[0], str) else ""
        parts.insert(0, f"error: {first_text}")
    return replace(content_turn("tool", parts, where, "\n"), call_id=str(block.get("tool_use_id") or ""))


def _block_parts(block: object, where: str) -> list[Part]:
    match block:
        case {
            "type": "document",
            "source": {"type": "text", "data": content} | {"type": "content", "content": content},
            **rest,
        }:
            return [*_labels(rest.get("title"), rest.get("context")), *_nested_parts(content, f"{where}.source")]
        case {"type": "search_result", "content": content, **rest}:
            return [*_labels(rest.get("title"), rest.get("source")), *_nested_parts(content, f"{where}.content")]
        case {"type": "tool_reference", "tool_name": str() as text} | {"type": "compaction", "content": str() as text}:
            return [text]
    return [parse_part(block, where)]


def _nested_parts(content: object, where: str) -> list[Part]:
    """Return the texts and images of content that is nested in another block."""
    if not isinstance(content, list) or where.count(".") > _DEPTH_MAX:
        return parse_content(content, where)
    return [part for index, block in enumerate(content) for part in _block_parts(block, f"{where}[{index}]")]


def _labels(*values: object) -> list[str]:
    return [str(value) for value in values if value]

"""Converts a task to OpenAI's chat format, which chat templates and model servers read."""

from __future__ import annotations

from base64 import b64encode
from typing import Any

import msgspec

from .inference import InferTask, Tool, Turn


def chat_fields(task: InferTask, index: int) -> dict[str, Any]:
    """Return `messages` for one prompt and, if the task has tools, `tools`, `tool_choice` and `parallel_tool_calls`.

    A prefill becomes a final assistant message.
    """
    messages = [_message(turn) for turn in task.dialogue(index)]
    if task.begun:
        messages.append({"role": "assistant", "content": task.begun})
    if not task.tools:
        return {"messages": messages}
    return {
        "messages": messages,
        "tools": [tool_definition(tool) for tool in task.tools],
        "tool_choice": task.tool_choice or "auto",
        "parallel_tool_calls": not task.single_call,
    }


def tool_definition(tool: Tool) -> dict[str, Any]:
    """Return a tool as an entry of `tools`."""
    parameters = msgspec.json.decode(tool.parameters)
    function = {"name": tool.name, "description": tool.description, "parameters": parameters}
    return {"type": "function", "function": function}


def _message(turn: Turn) -> dict[str, Any]:
    message: dict[str, Any] = {"role": turn.role, "content": _content_parts(turn) if turn.images else turn.text}
    if turn.reasoning:
        message["reasoning_content"] = turn.reasoning
    if turn.calls:
        message["tool_calls"] = [
            {"type": "function", "function": {"name": call.name, "arguments": call.arguments}}
            | ({"id": call.id} if call.id else {})
            for call in turn.calls
        ]
    if turn.call_id:
        message["tool_call_id"] = turn.call_id
    if turn.name:
        message["name"] = turn.name
    return message


def _content_parts(turn: Turn) -> list[dict[str, Any]]:
    """Return a turn's text and images in their original order."""
    parts = list[dict[str, Any]]()
    start = 0
    for image in turn.images or ():
        if text := turn.text[start : image.offset]:
            parts.append({"type": "text", "text": text})
        url = f"data:{image.media_type};base64,{b64encode(image.data).decode()}"
        parts.append({"type": "image_url", "image_url": {"url": url}})
        start = image.offset
    if text := turn.text[start:]:
        parts.append({"type": "text", "text": text})
    return parts

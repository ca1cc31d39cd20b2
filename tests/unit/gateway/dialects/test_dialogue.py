"""Images, tool choices and tool results reach the task in their places, or are refused by name."""

from __future__ import annotations

from base64 import b64encode, encodebytes, urlsafe_b64encode
from typing import Any

import pytest

from cyxnode.gateway.dialects import anthropic, openai
from cyxnode.gateway.dialects.content import parse_image
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.inference import Image, InferTask, Turn
from cyxnode.protocol.limits.compute import IMAGES_MAX
from support.serving.scripted_models import PNG
from support.serving.scripted_worker import Worker, ask

HELLO = {"role": "user", "content": "Hello"}
IMAGE = {"type": "image", "source": {"type": "base64", "data": b64encode(PNG).decode()}}


async def task_for(*messages: Any, endpoint: Any = openai.chat, **fields: Any) -> InferTask:
    worker = Worker("Well.")
    await ask(endpoint, worker, {"model": "sim", "max_tokens": 9, "messages": messages, **fields})
    assert worker.task is not None
    return worker.task


@pytest.mark.parametrize("encoded", [encodebytes(PNG), urlsafe_b64encode(PNG).rstrip(b"=")])
def test_wrapped_and_url_safe_base64_is_read(encoded: bytes) -> None:
    assert parse_image(encoded.decode(), "image") == Image("image/png", PNG)


@pytest.mark.parametrize(
    ("role", "content", "message"),
    [
        ("user", [{"type": "image_url", "image_url": {"url": "https://images.invalid/a.png"}}], "never fetches"),
        ("user", [{"type": "image", "source": {"type": "url", "url": "file:///a.png"}}], "never fetches"),
        ("user", [{"type": "input_image", "file_id": "file-1"}], "file ids are not supported"),
        ("user", [{"type": "image_url", "image_url": "café.png"}], "not valid base64"),
        ("user", [{"type": "image_url", "image_url": "data:image/png;base64,AAAA"}], "not a PNG"),
        ("user", [{"type": "input_audio"}], "'input_audio' is not text or an image"),
        ("user", [IMAGE] * (IMAGES_MAX + 1), str(IMAGES_MAX)),
        ("system", [IMAGE], "system messages cannot have"),
    ],
)
async def test_unusable_content_is_refused(role: str, content: Any, message: str) -> None:
    with pytest.raises(LocalError, match=message) as caught:
        await task_for({"role": role, "content": content}, HELLO)
    assert caught.value.field.startswith("messages")


async def test_images_keep_their_positions_in_merged_messages_and_results() -> None:
    content = [{"type": "text", "text": "é"}, IMAGE]
    task = await task_for(
        HELLO,
        {"role": "user", "content": content},
        {"role": "assistant", "content": [{"type": "tool_use", "id": "a", "name": "look", "input": {}}]},
        {"role": "user", "content": [{"type": "tool_result", "tool_use_id": "a", "content": content}]},
        endpoint=anthropic.message,
    )
    question, _, result = task.dialogue(0)
    assert question == Turn("user", "Hello\n\né", images=(Image("image/png", PNG, 8),))
    assert result == Turn("tool", "é", call_id="a", name="look", images=(Image("image/png", PNG, 1),))


async def test_results_follow_the_order_of_their_calls() -> None:
    """Most chat templates show no ids, so the order alone tells the model which result belongs to which call."""
    calls = [{"id": city, "function": {"name": "weather"}} for city in ("Paris", "Oslo")]
    results = [{"role": "tool", "tool_call_id": city, "content": city} for city in ("Oslo", "Paris", "Rome")]
    task = await task_for(HELLO, {"role": "assistant", "tool_calls": calls}, *results)
    assert task.dialogue(0)[2:] == (
        Turn("tool", "Paris", call_id="Paris", name="weather"),
        Turn("tool", "Oslo", call_id="Oslo", name="weather"),
        Turn("user", "<tool_response>\nRome\n</tool_response>"),
    )


@pytest.mark.parametrize(
    ("choice", "names", "required"),
    [("none", "", False), ("auto", "ab", False), ("required", "ab", True), ({"function": {"name": "b"}}, "b", True)],
)
async def test_the_tool_choice_is_carried(choice: Any, names: str, required: bool) -> None:
    tools = [{"function": {"name": name}} for name in "ab"]
    task = await task_for(HELLO, tools=tools, tool_choice=choice, parallel_tool_calls=False)
    assert "".join(tool.name for tool in task.tools or ()) == names
    assert (bool(task.tool_choice), bool(task.single_call), task.system) == (required, bool(names), "")

"""Requests that are generated from the types of the official clients: each is taken, or refused by name."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from functools import cache
from io import BytesIO
from pathlib import Path
from types import UnionType
from typing import Annotated, Any, Literal, NotRequired, Required, Union, get_args, get_origin

import pytest
from starlette.requests import Request
from typing_extensions import get_type_hints, is_typeddict

from cyxnode.gateway.batches.batch import lines_of
from cyxnode.gateway.dialects import anthropic, ollama, openai
from cyxnode.gateway.files.files import File, Files
from cyxnode.gateway.files.pages import PageQuery, paginate
from cyxnode.gateway.routes.body import read_object
from cyxnode.protocol.errors import LocalError
from scripted_worker import Worker, ask

HELLO = {"role": "user", "content": "Hello"}
MALFORMED = re.compile(r"is not a known field|see docs/gateway\.md")
SAMPLES = {str: "zq", int: 1, float: 1.0, bool: True, type(None): None, object: {}}


@cache
def fields_of(kind: Any) -> dict[str, Any]:
    return get_type_hints(kind, include_extras=True)


def variants(kind: Any, depth: int) -> Iterator[Any]:
    """The smallest value first, then one for each member of a union and each optional field, also as null."""
    origin, arguments = get_origin(kind), get_args(kind)
    if origin in (Required, NotRequired, Annotated):
        yield from variants(arguments[0], depth)
    elif origin is Literal:
        yield from arguments[:4]
    elif origin in (Union, UnionType):
        yield from (value for member in arguments for value in variants(member, depth))
    elif is_typeddict(kind):
        fields = fields_of(kind)
        least = {name: next(variants(one, 0)) for name, one in fields.items() if get_origin(one) is Required}
        yield least
        for name, one in fields.items() if depth else ():
            yield from (least | {name: value} for value in variants(one, depth - 1))
            if name not in least:
                yield least | {name: None}
    elif origin is dict:
        yield {}
    elif origin is not None:
        yield from ([value] for value in variants(arguments[0], depth))
    elif kind in SAMPLES:  # not the classes of responses, which have the same fields as their parameters
        yield SAMPLES[kind]


def request_type(name: str) -> Any:
    module, _, kind = name.rpartition(".")
    return getattr(pytest.importorskip(module), kind)


async def outcome(endpoint: Any, body: dict[str, Any]) -> str | LocalError:
    """All that the model reads, or the refusal."""
    worker = Worker("Well.")
    try:
        await ask(endpoint, worker, {"model": "sim"} | body)
    except LocalError as error:
        return error
    assert worker.asked is not None
    return repr(worker.asked.task)


@pytest.mark.parametrize(
    ("endpoint", "name", "dialogue"),
    [
        (openai.chat, "openai.types.chat.completion_create_params.CompletionCreateParamsBase", "messages"),
        (openai.respond, "openai.types.responses.response_create_params.ResponseCreateParamsBase", "input"),
        (anthropic.message, "anthropic.types.beta.message_create_params.MessageCreateParamsBase", "messages"),
    ],
)
async def test_what_a_request_type_allows_is_taken_or_refused_by_name(endpoint: Any, name: str, dialogue: str) -> None:
    base = {dialogue: [HELLO]} | ({"max_tokens": 9} if endpoint is anthropic.message else {})
    faults, count = [], 0
    for field, kind in fields_of(request_type(name)).items():
        for value in variants(kind, 2 if field == "messages" else 1):
            body = base | {field: [HELLO, *value, HELLO] if field == dialogue and isinstance(value, list) else value}
            found, count = await outcome(endpoint, body), count + 1
            if isinstance(found, LocalError) and MALFORMED.search(str(found)):
                faults.append((field, value, str(found)))
            client_tool = field == "tools" and value[0].get("type") in (None, "function", "custom", "namespace")
            if client_tool and isinstance(found, str) and "zq" not in found:
                faults.append((field, value, "does not reach the model"))
    assert count > 100 and not faults, "\n".join(map(str, faults[:12]))


async def test_every_field_of_ollamas_requests_is_known() -> None:
    types = pytest.importorskip("ollama._types")
    bodies = [(ollama.chat, {"messages": [HELLO], "options": {name: 1}}) for name in types.Options.model_fields]
    bodies += [(ollama.chat, {name: 1, "messages": [HELLO]}) for name in types.ChatRequest.model_fields]
    bodies += [(ollama.generate, {name: 1, "prompt": "Hello"}) for name in types.GenerateRequest.model_fields]
    for endpoint, body in bodies:
        assert "is not a known field" not in str(await outcome(endpoint, body))
    message, tool = types.Message(**HELLO), types.Tool(function=types.Tool.Function(name="clock", parameters={}))
    whole = types.ChatRequest(model="sim", messages=[message], tools=[tool], options=types.Options(), stream=False)
    last = json.loads(await ask(ollama.chat, Worker("Well."), whole.model_dump()))  # with all its nulls
    assert last["load_duration"] == 0 < last["prompt_eval_duration"]
    assert last["prompt_eval_duration"] + last["eval_duration"] == last["total_duration"]


async def test_null_within_a_schema_is_a_value() -> None:
    function = {"name": "clock", "description": None, "parameters": {"properties": {"zone": {"default": None}}}}
    assert '"default":null' in str(await outcome(openai.chat, {"messages": [HELLO], "tools": [{"function": function}]}))


@pytest.mark.parametrize(
    ("shown", "expected"),
    [
        ("ring", {"type": "function_call", "name": "ring", "arguments": '{"input":"twice"}'}),
        ("harbour.ring", {"type": "function_call", "name": "ring", "namespace": "harbour"}),
        ("note", {"type": "custom_tool_call", "name": "note", "namespace": "harbour", "input": "twice"}),
        ("tool_search", {"type": "tool_search_call", "arguments": {"input": "twice"}}),
    ],
)
async def test_a_call_comes_back_in_its_tools_form_and_can_be_sent_again(shown: str, expected: dict[str, Any]) -> None:
    ring, written = {"type": "function", "name": "ring"}, f'{{"name":"{shown}","arguments":{{"input":"twice"}}}}'
    harbour = {"type": "namespace", "name": "harbour", "tools": [ring, {"type": "custom", "name": "note"}]}
    items = [{"type": "additional_tools", "role": "developer", "tools": [harbour]}, HELLO]
    body = {"model": "sim", "input": items, "tools": [ring, {"type": "tool_search", "execution": "client"}]}
    stream = await ask(openai.respond, Worker(written), body | {"tool_choice": "required", "stream": True})
    events = [json.loads(line[6:]) for line in stream.splitlines() if line.startswith(b"data: ")]
    (item,) = events[-1]["response"]["output"]
    assert expected.items() <= item.items() and item == events[-2]["item"]
    assert [event["sequence_number"] for event in events] == list(range(len(events)))
    assert written in str(await outcome(openai.respond, body | {"input": [*items, item, HELLO]}))


async def test_server_tools_are_ignored_and_what_they_found_for_a_client_is_read() -> None:
    text = [{"type": "text", "text": "Low tide."}]
    found = {"type": "search_result", "title": "Tides", "source": "almanac", "content": text}
    messages = [{"role": "user", "content": [{"type": "tool_result", "content": [found]}]}]
    body = {"max_tokens": 9, "messages": messages, "tools": [{"type": "web_search_20250305", "name": "web_search"}]}
    read = str(await outcome(anthropic.message, body))
    assert r"Tides\nalmanac\nLow tide." in read and "web_search" not in read


@pytest.mark.parametrize(
    ("fields", "name"),
    [
        ({"input": [{"id": "msg_1"}, HELLO]}, "item_reference"),
        ({"tools": [{"type": "local_shell"}]}, "local_shell"),
        ({"tools": [{"type": "function", "name": "f"}], "tool_choice": {"type": "mcp", "name": "f"}}, "mcp"),
    ],
)
async def test_what_would_be_lost_is_refused_by_name(fields: dict[str, Any], name: str) -> None:
    found = await outcome(openai.respond, {"input": "Hello"} | fields)
    assert isinstance(found, LocalError) and name in found.message


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-be"])
async def test_bodies_and_batches_are_read_as_windows_saves_them(tmp_path: Path, encoding: str) -> None:
    line = {"custom_id": "é", "url": "/v1/completions", "body": {}}
    saved = f"{json.dumps(line, ensure_ascii=False)}\r\n\r\n".encode(encoding)

    async def receive() -> Any:
        return {"type": "http.request", "body": saved}

    assert await read_object(Request({"type": "http"}, receive)) == line
    files = Files(tmp_path)
    assert [one.custom_id for one in lines_of(files, files.add("a", "batch", BytesIO(saved * 2)))] == ["é", "é"]
    with pytest.raises(LocalError, match="line 3"):
        list(lines_of(files, files.add("b", "batch", BytesIO(saved + "x".encode(encoding)))))


@pytest.mark.parametrize("order", ["asc", "desc"])
def test_paging_goes_on_after_a_record_that_was_deleted(order: str) -> None:
    left = [File(id=f"file-{at}", filename="", purpose="batch", bytes=0, created_at=9 - at // 3) for at in range(7)]
    expected, seen, after = [one.id for one in left][:: 1 if order == "desc" else -1], list[str](), ""
    while len(seen) < len(expected):
        page = [file.id for file in paginate(left, PageQuery(limit=2, order=order, after=after)).data]
        seen, after = seen + page, page[-1]
        left = [one for one in left if one.id != after]
    assert seen == expected

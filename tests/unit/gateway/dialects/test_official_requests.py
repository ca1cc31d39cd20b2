"""Requests that are generated from the types of the official clients: each is taken, or refused by name."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from functools import cache
from io import BytesIO
from itertools import islice
from pathlib import Path
from types import UnionType
from typing import Annotated, Any, Literal, NotRequired, Required, Union, get_args, get_origin

import pytest
from starlette.requests import Request
from typing_extensions import get_type_hints, is_typeddict

from cyxnode.gateway.batches.batch import lines_of
from cyxnode.gateway.dialects import anthropic, ollama, openai
from cyxnode.gateway.dialects.ignored import InferenceBody
from cyxnode.gateway.dialects.ollama.embeddings import EMBED, EMBED_ONE
from cyxnode.gateway.dialects.openai.embeddings import EMBEDDING
from cyxnode.gateway.files.files import File, Files
from cyxnode.gateway.files.pages import PageQuery, paginate
from cyxnode.gateway.routes.body import read_object
from cyxnode.protocol.errors import LocalError
from support.serving.scripted_worker import Worker, ask

HELLO = {"role": "user", "content": "Hello"}
MALFORMED = re.compile(r"is not a known field|see docs/reference/gateway\.md")
SAMPLES = {str: "zq", int: 1, float: 1.0, bool: True, type(None): None, object: {}}
OTHER_SAMPLES = {int: 2, float: 0.5, bool: False, dict: {"a": {}}}


@cache
def fields_of(kind: Any) -> dict[str, Any]:
    return get_type_hints(kind, include_extras=True)


def variants(kind: Any, depth: int) -> Iterator[Any]:
    """The smallest value first, then one for each member of a union and each optional field, also as null."""
    origin = get_origin(kind)
    arguments = get_args(kind)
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
    """Return everything that the model reads, or the refusal."""
    worker = Worker("Well.")
    try:
        await ask(endpoint, worker, {"model": "sim"} | body)
    except LocalError as error:
        return error
    assert worker.last_request is not None
    return repr(worker.last_request.task)


@pytest.mark.slow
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
    faults = []
    count = 0
    for field, kind in fields_of(request_type(name)).items():
        for value in variants(kind, 2 if field == "messages" else 1):
            body = base | {field: [HELLO, *value, HELLO] if field == dialogue and isinstance(value, list) else value}
            found = await outcome(endpoint, body)
            count = count + 1
            if isinstance(found, LocalError) and MALFORMED.search(str(found)):
                faults.append((field, value, str(found)))
            client_tool = field == "tools" and value[0].get("type") in (None, "function", "custom", "namespace")
            if client_tool and isinstance(found, str) and "zq" not in found:
                faults.append((field, value, "does not reach the model"))
    assert count > 100 and not faults, "\n".join(map(str, faults[:12]))


async def effect(endpoint: Any, body: dict[str, Any]) -> object:
    """Return the request to the worker, the form of the response and the ignored fields, or None for a refusal."""
    worker = Worker("Well.")
    try:
        response = await ask(endpoint, worker, {"model": "sim"} | body, headers := {})
    except LocalError:
        return None
    shape = re.findall(rb'"index"|"usage"|"done"|Hello', response)
    return worker.task, shape, headers["content-type"], headers.get("x-cyxnode-ignored")


def optional_fields(kind: Any, depth: int) -> Iterator[tuple[str, Any, list[Any]]]:
    """Yield each optional field's path, the smallest value of `kind` without it, and some values with it."""
    origin = get_origin(kind)
    arguments = get_args(kind)
    if origin in (Required, NotRequired, Annotated, Union, UnionType):
        for member in arguments:
            yield from optional_fields(member, depth)
    elif is_typeddict(kind) and depth:
        least = next(variants(kind, 0))
        for name, field in fields_of(kind).items():
            if name not in least:
                values = [*islice(variants(field, 1), 12)]
                values += [OTHER_SAMPLES[type(value)] for value in values if type(value) in OTHER_SAMPLES]
                yield name, least, [least | {name: value} for value in values]
            for path, without, values in optional_fields(field, depth - 1):
                yield f"{name}.{path}", least | {name: without}, [least | {name: value} for value in values]
    elif origin not in (None, Literal, dict):
        for path, without, values in optional_fields(arguments[0], depth):
            yield path, [without], [[value] for value in values]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("endpoint", "name", "base", "inert_fields"),
    [
        (
            openai.chat,
            "openai.types.chat.completion_create_params.CompletionCreateParamsBase",
            {"stream": True, "tools": [{"function": {"name": "zq"}}]},
            {"response_format.json_schema.strict"},  # A schema is always enforced.
        ),
        (openai.complete, "openai.types.completion_create_params.CompletionCreateParamsBase", {"stream": True}, set()),
        (
            openai.respond,
            "openai.types.responses.response_create_params.ResponseCreateParamsBase",
            {"tools": [{"name": "zq"}], "input": "Hello"},
            # The sample's result has no call to belong to, and its reasoning has the same content as its summary.
            # A namespace only tells apart tools of the same name.
            {"text.format.strict", "input.call_id", "input.content", "input.namespace"},
        ),
        (
            anthropic.message,
            "anthropic.types.beta.message_create_params.MessageCreateParamsBase",
            {"tools": [{"name": "zq", "input_schema": {}}]},
            set(),
        ),
    ],
    ids=["chat", "completions", "responses", "messages"],
)
async def test_no_field_of_a_request_type_is_silently_ignored(endpoint, name, base, inert_fields, monkeypatch):
    monkeypatch.setattr("secrets.randbelow", lambda _: 99)

    def completed(body: dict[str, Any]) -> dict[str, Any]:
        dialogues = {key: [HELLO, *body[key], HELLO] for key in ("messages", "input") if type(body.get(key)) is list}
        return base | body | dialogues | ({"prompt": "Hello"} if endpoint is openai.complete else {})

    silent_fields = set[str]()
    count = 0
    for path, without, bodies in optional_fields(request_type(name), 3):
        baseline = await effect(endpoint, completed(without))
        if baseline is None or path.rpartition(".")[2] in ("type", "model"):
            continue
        count += 1
        for body in bodies:
            if await effect(endpoint, completed(body)) != baseline:
                break
        else:
            if not is_reported(path, without, baseline[-1] or ""):
                silent_fields.add(path)
    assert count > 10 and silent_fields == inert_fields


def is_reported(path: str, body: Any, header: str) -> bool:
    """Return whether the header names an object that contains the field, by its path or by its type."""
    names = path.split(".")
    for length in range(1, len(names)):
        body = body[names[length - 1]]
        body = body[0] if isinstance(body, list) else body
        parent = ".".join(names[:length])
        if {parent, f"{parent}.{body.get('type')}"} & set(header.split(", ")):
            return True
    return False


async def test_no_field_of_ollamas_requests_is_silently_ignored() -> None:
    types = pytest.importorskip("ollama._types")
    options = {"seed": 1, "repeat_penalty": 1.5}
    values = {
        "top_p": 0.5,
        "min_p": 0.5,
        "stop": ["a"],
        "system": "a",
        "prompt": "a",
        "format": "json",
        "stream": False,
    }
    values |= dict.fromkeys(("think", "raw", "logprobs"), True)
    for endpoint, kind, base in (
        (ollama.chat, types.ChatRequest, {"messages": [HELLO], "options": options}),
        (ollama.generate, types.GenerateRequest, {"prompt": "Hello", "options": options}),
    ):
        changes = [{name: values.get(name, 2)} for name in kind.model_fields]
        changes += [{"options": options | {name: values.get(name, 2)}} for name in types.Options.model_fields]
        baseline = await effect(endpoint, base)
        assert [change for change in changes if await effect(endpoint, base | change) == baseline] == []


def test_every_field_of_an_embedding_request_is_read_or_reported() -> None:
    types = pytest.importorskip("ollama._types")
    for body, names in (
        (EMBEDDING, fields_of(request_type("openai.types.embedding_create_params.EmbeddingCreateParams"))),
        (EMBED, types.EmbedRequest.model_fields),
        (EMBED_ONE, types.EmbeddingsRequest.model_fields),
    ):
        assert isinstance(body, InferenceBody) and set(names) <= {*body.kind.__struct_fields__, *body.ignored}


async def test_the_header_names_ignored_fields_safely() -> None:
    schema = {"type": "json_object", "schema": {"uniqueItems": True}}
    body = {"messages": [HELLO | {"name": "Ada", "é\r\n": 1}], "user": "me", "store": None, "response_format": schema}
    assert (await effect(openai.chat, body))[-1] == "messages.???, messages.name, response_format.schema, user"
    assert (await effect(openai.chat, {"messages": [HELLO]}))[-1] is None
    crowded = HELLO | {f"{number:x<99}": 1 for number in range(999)}
    assert len((await effect(openai.chat, {"messages": [crowded]}))[-1]) < 3_000


async def test_every_field_of_ollamas_requests_is_known() -> None:
    types = pytest.importorskip("ollama._types")
    bodies = [(ollama.chat, {"messages": [HELLO], "options": {name: 1}}) for name in types.Options.model_fields]
    bodies += [(ollama.chat, {name: 1, "messages": [HELLO]}) for name in types.ChatRequest.model_fields]
    bodies += [(ollama.generate, {name: 1, "prompt": "Hello"}) for name in types.GenerateRequest.model_fields]
    for endpoint, body in bodies:
        assert "is not a known field" not in str(await outcome(endpoint, body))
    message = types.Message(**HELLO)
    tool = types.Tool(function=types.Tool.Function(name="clock", parameters={}))
    whole = types.ChatRequest(model="sim", messages=[message], tools=[tool], options=types.Options(), stream=False)
    last = json.loads(await ask(ollama.chat, Worker("Well."), whole.model_dump()))  # with all its nulls
    assert last["load_duration"] == 0 < last["prompt_eval_duration"]
    assert last["prompt_eval_duration"] + last["eval_duration"] == last["total_duration"]


async def test_null_within_a_schema_is_a_value() -> None:
    function = {"name": "clock", "description": None, "parameters": {"properties": {"zone": {"default": None}}}}
    assert '"default":null' in str(await outcome(openai.chat, {"messages": [HELLO], "tools": [{"function": function}]}))


@pytest.mark.parametrize(
    ("tool_name", "expected"),
    [
        ("ring", {"type": "function_call", "name": "ring", "arguments": '{"input":"twice"}'}),
        ("harbour.ring", {"type": "function_call", "name": "ring", "namespace": "harbour"}),
        ("note", {"type": "custom_tool_call", "name": "note", "namespace": "harbour", "input": "twice"}),
        ("tool_search", {"type": "tool_search_call", "arguments": {"input": "twice"}}),
    ],
)
async def test_a_call_comes_back_in_its_tools_form_and_can_be_sent_again(
    tool_name: str, expected: dict[str, Any]
) -> None:
    ring = {"type": "function", "name": "ring"}
    written = f'{{"name":"{tool_name}","arguments":{{"input":"twice"}}}}'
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
    expected = [one.id for one in left][:: 1 if order == "desc" else -1]
    listed_ids = list[str]()
    after = ""
    while len(listed_ids) < len(expected):
        page = [file.id for file in paginate(left, PageQuery(limit=2, order=order, after=after)).data]
        listed_ids = listed_ids + page
        after = page[-1]
        left = [one for one in left if one.id != after]
    assert listed_ids == expected

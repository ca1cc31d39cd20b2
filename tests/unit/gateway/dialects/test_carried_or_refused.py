"""What a client asks reaches the worker or is refused by name, and errors have the words that clients match."""

from __future__ import annotations

import json
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from cyxnode.extensions.serving.backends.openai_api import prompt_fields, server_error
from cyxnode.extensions.serving.conversations.refusals import decode_refusal, encode_refusal
from cyxnode.extensions.serving.text.writing import encode_prompts
from cyxnode.gateway.dialects import anthropic, ollama, openai
from cyxnode.gateway.errors import error_response
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.json_text import replace_lone_surrogates
from cyxnode.protocol.limits.compute import DIALOGUE_MAX_BYTES, TURNS_MAX
from cyxnode.protocol.token_ids import read_token_ids
from support.serving.scripted_worker import Worker, ask

HELLO = {"role": "user", "content": "Hello"}
TOO_LONG = "a" * (DIALOGUE_MAX_BYTES + 1)
BODIES: dict[Any, dict[str, Any]] = {
    openai.chat: {"messages": [HELLO]},
    openai.respond: {"input": "Hello"},
    anthropic.message: {"messages": [HELLO], "max_tokens": 9},
    ollama.chat: {"messages": [HELLO]},
    ollama.generate: {"prompt": "Hello"},
}


async def task_for(endpoint: Any, **fields: Any) -> InferTask:
    worker = Worker("Well.")
    await ask(endpoint, worker, {"model": "sim"} | BODIES[endpoint] | fields)
    assert worker.last_request is not None
    return worker.last_request.task


@pytest.mark.parametrize(
    ("endpoint", "fields", "thinking"),
    [
        (openai.chat, {}, msgspec.UNSET),
        (openai.chat, {"chat_template_kwargs": {"enable_thinking": False}}, False),
        (openai.chat, {"reasoning": {"effort": "none"}}, False),
        (openai.chat, {"reasoning_effort": "none"}, False),
        (openai.chat, {"reasoning_effort": "high"}, True),
        (openai.chat, {"enable_thinking": True}, True),
        (openai.chat, {"thinking": {"type": "disabled"}}, False),
        (openai.respond, {"reasoning": {"effort": "none"}}, False),
        (anthropic.message, {"thinking": {"type": "enabled", "budget_tokens": 1_024}}, True),
        (ollama.chat, {"think": False}, False),
        (ollama.chat, {"think": "low"}, True),
        (anthropic.message, {"thinking": {"type": "adaptive"}}, True),
        (ollama.generate, {"think": True}, True),
    ],
)
async def test_the_thinking_switch_is_carried_through(endpoint: Any, fields: dict[str, Any], thinking: Any) -> None:
    task = await task_for(endpoint, **fields)
    assert task.thinking is thinking
    assert prompt_fields(task, 0).get("chat_template_kwargs", {}).get("enable_thinking", msgspec.UNSET) is thinking
    assert (b"thinking" in codec.encode(task)) is (thinking is not msgspec.UNSET)


@pytest.mark.parametrize(
    ("fields", "field"),
    [
        ({"chat_template_kwargs": {"documents": []}}, "chat_template_kwargs.documents"),
        ({"top_k": 257}, "top_k"),
        ({"repeat_penalty": 1.1, "repetition_penalty": 1.2}, "repeat_penalty"),
        ({"tool_choice": "required"}, "tool_choice"),
    ],
)
async def test_what_cannot_be_honoured_is_refused_by_name(fields: dict[str, Any], field: str) -> None:
    with pytest.raises(LocalError) as caught:
        await task_for(openai.chat, **fields)
    assert caught.value.field == field


@pytest.mark.parametrize(
    ("endpoint", "fields"),
    [
        (openai.chat, {"reasoning_effort": "low"}),
        (openai.chat, {"chat_template_kwargs": {"reasoning_effort": "low"}}),
        (openai.respond, {"reasoning": {"effort": "low"}}),
        (anthropic.message, {"thinking": {"type": "adaptive"}, "output_config": {"effort": "low"}}),
        (ollama.generate, {"think": "low"}),
    ],
)
async def test_an_effort_starts_reasoning_and_reaches_a_server(endpoint: Any, fields: dict[str, Any]) -> None:
    arguments = prompt_fields(await task_for(endpoint, **fields), 0)["chat_template_kwargs"]
    assert (arguments["enable_thinking"], arguments["reasoning_effort"]) == (True, "low")


async def test_a_schema_beside_json_object_is_enforced() -> None:
    task = await task_for(openai.chat, response_format={"type": "json_object", "schema": {"type": "integer"}})
    assert task.form == '{"type":"integer"}'


async def test_a_prompt_may_be_token_ids() -> None:
    worker = Worker("Well.")
    for prompt, count in (([5, 0], 1), ([[5, 0]], 1), ([[5, 0]] * 3, 3)):
        response = json.loads(await ask(openai.complete, worker, {"model": "sim", "prompt": prompt}))
        assert len(response["choices"]) == count and read_token_ids(worker.task, 0, 6) == (5, 0)
    for prompt in ([-1], [2**31], [True], [1.5], [[]], [], [1, "a"], [[1], 2]):
        with pytest.raises(LocalError, match=r"^prompt"):
            await ask(openai.complete, worker, {"model": "sim", "prompt": prompt})


async def test_top_k_has_no_limit_when_greedy_and_seed_minus_one_is_random() -> None:
    assert (await task_for(openai.chat, top_k=1_000, temperature=0)).temperature_micro == 0
    assert len({(await task_for(ollama.chat, options={"seed": -1})).seed for _ in range(3)}) == 3


@pytest.mark.parametrize("form", ["tool_calls", "function_call", "responses"])
async def test_a_call_that_was_cut_off_is_shown_as_it_is(form: str) -> None:
    call = {"name": "clock", "arguments": '{"zone": '}
    if form == "responses":
        task = await task_for(openai.respond, input=[HELLO, {"type": "function_call"} | call, HELLO])
    else:
        assistant_message = {"role": "assistant", form: call if form == "function_call" else [{"function": call}]}
        task = await task_for(openai.chat, messages=[HELLO, assistant_message, HELLO])
    assert task.turns[1].text == '<tool_call>\n{"name":"clock","arguments":{"zone": }\n</tool_call>'


@given(st.lists(st.sampled_from(["\ud83d", "\ude00", "\\", "u", "d83d", "\\ud83d", "é", '"'])).map("".join))
def test_only_lone_surrogates_are_replaced(text: str) -> None:
    expected = text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")
    assert msgspec.json.decode(replace_lone_surrogates(json.dumps(text).encode())) == expected


def refused_by_engine():
    with pytest.raises(LocalError) as caught:
        encode_prompts(InferTask(prompts=("a",)), lambda *_: (1,) * 300, 256)
    return caught.value


@pytest.mark.parametrize("path", ["/v1/chat/completions", "/v1/messages", "/api/chat"])
def test_an_overflow_has_the_words_that_clients_match(path: str) -> None:
    servers = (
        b'{"error":"the input length exceeds the context length"}',
        b"This model's maximum context length is 256 tokens. However, your request has 300 input tokens.",
        b"the request exceeds the available context size, try increasing it",
    )
    for error in (*(server_error(400, error_text, 0) for error_text in servers), refused_by_engine()):
        response = error_response(path, decode_refusal(*encode_refusal(error)))
        body = bytes(response.body).decode()
        assert response.status_code == 400
        assert "prompt is too long" in body and "is longer than the model's context length" in body
        assert ('"code":"context_length_exceeded"' in body) is (path == "/v1/chat/completions")
    assert "prompt is too long: 300 tokens > 256 maximum" in body
    other = decode_refusal(*encode_refusal(server_error(400, b"invalid grammar", 0)))
    assert b"too long" not in error_response(path, other).body


@pytest.mark.parametrize(
    "messages",
    [
        [{"role": "user", "content": TOO_LONG}],
        [{"role": "system", "content": TOO_LONG}, HELLO],
        [{"role": "user", "content": TOO_LONG}, {"role": "assistant", "content": "b"}, HELLO],
        [{"role": "user", "content": "a" * (DIALOGUE_MAX_BYTES // 4)}, {"role": "assistant", "content": "b"}] * 4
        + [HELLO],
        [HELLO, {"role": "assistant", "content": "b"}] * (TURNS_MAX // 2 + 1) + [HELLO],
    ],
)
async def test_a_dialogue_beyond_the_networks_limits_is_an_overflow_too(messages: list[Any]) -> None:
    with pytest.raises(LocalError) as caught:
        await task_for(openai.chat, messages=messages)
    assert b"context_length_exceeded" in error_response("/v1/chat/completions", caught.value).body

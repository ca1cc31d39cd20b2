"""The official client of OpenAI, in front of simulated nodes."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
import trio
from trio.testing import MockClock

from cyxnode.scheduler.buyer.log.job_log import read_job_logs
from support.gateway.gateway_world import Gateway, opened

if TYPE_CHECKING:
    from openai import AsyncOpenAI

pytestmark = [
    pytest.mark.slow,
    # the client leaves its generators to the garbage collector once it has read [DONE]
    pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning"),
]
LONG = "Hello there"
MESSAGES = [{"role": "user", "content": "Well"}]
SAMPLING = {"seed": 1, "temperature": 0}
REQUEST: dict[str, Any] = {"model": "sim", "messages": MESSAGES, "max_tokens": 20, **SAMPLING}


@asynccontextmanager
async def client_of(folder: Path) -> AsyncIterator[tuple[AsyncOpenAI, Gateway]]:
    from openai import AsyncOpenAI

    async with opened(folder) as here, AsyncOpenAI(base_url=f"{here.url}/v1", api_key=here.key) as client:
        yield client, here


async def test_a_chat_is_answered_whole_and_streamed(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with client_of(tmp_path) as (client, here):
        whole = await client.chat.completions.create(**REQUEST)
        (choice,) = whole.choices
        assert choice.message.content and choice.finish_reason in ("stop", "length")
        assert whole.usage is not None and 0 < whole.usage.completion_tokens <= 20
        streamed = await client.chat.completions.create(**REQUEST, stream=True, stream_options={"include_usage": True})
        chunks = [chunk async for chunk in streamed]
        text = "".join(chunk.choices[0].delta.content or "" for chunk in chunks if chunk.choices)
        assert text == choice.message.content and len(chunks) > 3
        assert chunks[-1].usage == whole.usage
        assert chunks[-2].choices[0].finish_reason == choice.finish_reason
        (key,) = here.context.keys.all()
        assert here.context.budgets.spent(key).total > 0


@pytest.mark.filterwarnings("ignore:deprecated:DeprecationWarning")
async def test_a_text_completion_works_whole_streamed_and_with_a_stop_sequence(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with client_of(tmp_path) as (client, _):
        request: dict[str, Any] = {"model": "sim", "prompt": "Hello", "max_tokens": 30, **SAMPLING}
        whole = (await client.completions.create(**request)).choices[0]
        pieces = [chunk.choices[0].text async for chunk in await client.completions.create(**request, stream=True)]
        assert whole.text and "".join(pieces) == whole.text
        stop = whole.text.split()[2]
        cut = (await client.completions.create(**request, stop=[stop])).choices[0]
        assert cut.finish_reason == "stop" and whole.text.startswith(f"{cut.text}{stop}")


async def test_a_text_completion_has_16_tokens_unless_its_limit_is_lifted(tmp_path, autojump_clock) -> None:
    async with client_of(tmp_path) as (client, _):

        async def longest_output(**limit):
            body = {"model": "sim", "prompt": list("abcdefgh"), "logprobs": 0, **SAMPLING, **limit}
            choices = (await client.post("/completions", body=body, cast_to=object))["choices"]
            return max(len(choice["logprobs"]["tokens"]) for choice in choices)

        assert await longest_output() == 16 < await longest_output(max_tokens=-1)


async def test_a_conversation_names_no_process_that_job_cancel_would_interrupt(tmp_path, autojump_clock) -> None:
    async with client_of(tmp_path) as (client, gateway):
        await client.post("/chat/completions", body=REQUEST, cast_to=object)
        submissions = [job_log.placed for job_log in read_job_logs(gateway.context.session.job_index.journal, 9)]
        assert {(submission.kind, submission.process) for submission in submissions} == {("converse", 0)}


async def test_streamed_response_events_add_up_to_the_final_text(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with client_of(tmp_path) as (client, _):
        request: dict[str, Any] = {"model": "sim", "input": MESSAGES, "instructions": "Be kind.", "temperature": 0}
        whole = await client.responses.create(**request, max_output_tokens=16)
        assert whole.output_text and whole.usage is not None and whole.usage.output_tokens <= 16
        events = [event async for event in await client.responses.create(**request, max_output_tokens=16, stream=True)]
        assert [event.sequence_number for event in events] == list(range(len(events)))
        deltas = [event.delta for event in events if event.type == "response.output_text.delta"]
        last = events[-1]
        assert last.type in ("response.completed", "response.incomplete")
        assert "".join(deltas) == last.response.output_text != ""


async def test_invalid_requests_raise_the_clients_errors(tmp_path: Path, autojump_clock: MockClock) -> None:
    from openai import AuthenticationError, BadRequestError, NotFoundError

    async with client_of(tmp_path) as (client, _):
        with pytest.raises(NotFoundError, match=r"choose a model that is served: sim.*job's id or run name"):
            await client.chat.completions.create(**REQUEST | {"model": "gpt-9"})
        with pytest.raises(BadRequestError) as caught:
            await client.chat.completions.create(**REQUEST, frequency_penalty=3)
        assert caught.value.param == "frequency_penalty"
        with pytest.raises(BadRequestError, match="is not a PNG"):
            picture = [{"type": "image_url", "image_url": {"url": "data:"}}]
            await client.chat.completions.create(**REQUEST | {"messages": [{"role": "user", "content": picture}]})
        with pytest.raises(BadRequestError, match="not an embedding model"):
            await client.embeddings.create(model="sim", input="a")
        with pytest.raises(AuthenticationError):
            await client.with_options(api_key="cyx-other").models.list()
        assert [model.id async for model in client.models.list()] == ["sim"]
        assert (await client.models.retrieve("sim")).id == "sim"


async def test_a_client_disconnect_stops_generation_and_billing(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with client_of(tmp_path) as (client, here):
        request = REQUEST | {"messages": [{"role": "user", "content": LONG}], "max_tokens": 40}
        whole = await client.chat.completions.create(**request)
        (key,) = here.context.keys.all()
        before = here.context.budgets.spent(key).total
        async with await client.chat.completions.create(**request, stream=True) as stream:
            async for chunk in stream:
                if chunk.choices[0].delta.content:
                    break
        await trio.sleep(10)
        assert whole.usage is not None and whole.usage.completion_tokens > 20
        assert 0 < here.context.budgets.spent(key).total - before < before / 2

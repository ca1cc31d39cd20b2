"""Tests embeddings with the official OpenAI and Ollama clients, on simulated nodes."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from trio.testing import MockClock

from cyxnode.gateway.limits import TEXTS_MAX
from support.gateway.gateway_world import Gateway, opened
from support.market.conversation_world import EMBEDDER, MODEL
from support.serving.simulated_models import DIMENSIONS

pytestmark = pytest.mark.slow
LONG = "a" * 99  # more than the context of the model


@pytest.fixture
async def here(tmp_path: Path) -> AsyncIterator[Gateway]:
    async with opened(tmp_path, MODEL, EMBEDDER) as gateway:
        yield gateway


async def test_the_openai_client_gets_embeddings_and_errors(here: Gateway, autojump_clock: MockClock) -> None:
    from openai import AsyncOpenAI, BadRequestError

    async with AsyncOpenAI(base_url=f"{here.url}/v1", api_key=here.key, max_retries=0) as client:
        create = client.embeddings.create
        texts = [f"text {number % 70}" for number in range(140)]  # more than one message carries
        result = await create(model="vectors", input=texts, dimensions=DIMENSIONS)
        assert [one.index for one in result.data] == list(range(140))
        assert result.data[3].embedding == result.data[73].embedding != result.data[4].embedding
        assert result.usage.prompt_tokens == result.usage.total_tokens == sum(map(len, texts))
        plain = await create(model="vectors", input=texts[3], encoding_format="float")
        assert plain.data[0].embedding == result.data[3].embedding and len(plain.data[0].embedding) == DIMENSIONS
        response = await client.embeddings.with_raw_response.create(model="vectors", input=[[1, 2], [3]], user="me")
        assert len(response.parse().data) == 2 and response.headers["x-cyxnode-ignored"] == "user"
        wrong = {
            r"input\[71\]: has 99 tokens, and the context of the model is 64": {"input": [*texts[:71], LONG]},
            r"input\[1\]: is empty": {"input": ["a", ""]},
            f"input: has 0 texts .fix: from 1 to {TEXTS_MAX}": {"input": []},
            "input: mixes texts": {"input": [[1, 2], "a"]},
            "dimensions: is 3, but embeddings of vectors have 8": {"dimensions": 3},
            "sim is a text generation model, not an embedding model .fix: choose a model that is served: vectors": {
                "model": "sim"
            },
        }
        for problem, fields in wrong.items():
            with pytest.raises(BadRequestError, match=problem):
                await create(**{"model": "vectors", "input": "a"} | fields)  # type: ignore[call-overload]
        with pytest.raises(BadRequestError, match=r"vectors is an embedding model.*choose a model that is served: sim"):
            await client.chat.completions.create(model="vectors", messages=[{"role": "user", "content": "Hello"}])


async def test_the_ollama_client_gets_embeddings_and_errors(here: Gateway, autojump_clock: MockClock) -> None:
    from ollama import AsyncClient, ResponseError

    client = AsyncClient(host=here.url, headers={"authorization": f"Bearer {here.key}"})
    result = await client.embed("vectors", ["a", "b", "a"])
    assert result.embeddings[0] == result.embeddings[2] != result.embeddings[1] and result.prompt_eval_count == 3
    assert (await client.embeddings("vectors", "a")).embedding == result.embeddings[0]
    assert (await client.embed("vectors", LONG)).prompt_eval_count == 64
    for call in (client.embed("vectors", LONG, truncate=False), client.embeddings("vectors", LONG)):
        with pytest.raises(ResponseError, match="has 99 tokens"):
            await call
    assert (await client.show("vectors")).capabilities == ["embedding"]
    response = await client._client.post("/api/embed", json={"model": "vectors", "input": [LONG, "a"]})
    assert response.headers["x-cyxnode-truncated"] == "true"
    await client.close()

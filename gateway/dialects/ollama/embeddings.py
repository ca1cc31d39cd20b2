"""`POST /api/embed`, and `POST /api/embeddings`, which older clients know."""

from __future__ import annotations

import struct
import time
from collections.abc import Sequence

import msgspec
from starlette.requests import Request

from ...routing.market import Market
from ..fields import Body
from ..reply import Answer
from ..vectors import EmbeddingsApp, OneOrMore, fits, texts_of

HARMLESS = frozenset({"keep_alive", "options"})  # they steer the machine that computes, or how words are chosen


class EmbedFields(msgspec.Struct, kw_only=True):
    """An Ollama embedding request. With `truncate`, inputs are cut to the context length."""

    model: str
    input: OneOrMore
    truncate: bool = True
    dimensions: int | None = None


class EmbeddingsFields(msgspec.Struct, kw_only=True):
    """A legacy Ollama embedding request for one text, which is rejected if it is too long."""

    model: str
    prompt: str


EMBED = Body(EmbedFields, harmless=HARMLESS)
EMBED_ONE = Body(EmbeddingsFields, harmless=HARMLESS)


async def embed(market: Market, answer: Answer, request: Request) -> EmbeddingsApp:
    """Create embeddings (Ollama API)."""
    asked = await EMBED.read(request)
    began_ns = time.monotonic_ns()
    texts = texts_of(asked.input, "input", cut=asked.truncate)
    model = await market.find(asked.model, vectors=True)
    fits(model, asked.dimensions)

    def write(vectors: Sequence[bytes], tokens: int) -> object:
        took_ns = time.monotonic_ns() - began_ns
        numbers = [_numbers(vector) for vector in vectors]
        times = {"total_duration": took_ns, "load_duration": 0}
        return {"model": asked.model, "embeddings": numbers, **times, "prompt_eval_count": tokens}

    return EmbeddingsApp(answer, asked.model, model, texts, write)


async def embed_one(market: Market, answer: Answer, request: Request) -> EmbeddingsApp:
    """Create the embedding of one text (legacy Ollama API)."""
    asked = await EMBED_ONE.read(request)
    texts = texts_of(asked.prompt, "prompt")
    model = await market.find(asked.model, vectors=True)
    return EmbeddingsApp(answer, asked.model, model, texts, lambda vectors, _: {"embedding": _numbers(*vectors)})


def _numbers(vector: bytes) -> tuple[float, ...]:
    return struct.unpack(f"<{len(vector) // 4}f", vector)

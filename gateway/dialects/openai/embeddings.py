"""`POST /v1/embeddings`."""

from __future__ import annotations

import struct
from base64 import b64encode
from collections.abc import Sequence
from functools import partial
from typing import Literal

import msgspec
from starlette.requests import Request

from ...routing.market import Market
from ..fields import Body
from ..reply import Answer
from ..vectors import EmbeddingsApp, OneOrMore, fits, texts_of


class EmbeddingFields(msgspec.Struct, kw_only=True):
    """An embedding request. `dimensions`, if given, must equal the model's."""

    model: str
    input: OneOrMore
    encoding_format: Literal["float", "base64"] = "float"
    dimensions: int | None = None


EMBEDDING = Body(EmbeddingFields, harmless={"user"})


async def embed(market: Market, answer: Answer, request: Request) -> EmbeddingsApp:
    """Create embeddings (OpenAI API)."""
    asked = await EMBEDDING.read(request)
    texts = texts_of(asked.input, "input")
    model = await market.find(asked.model, vectors=True)
    fits(model, asked.dimensions)
    return EmbeddingsApp(answer, asked.model, model, texts, partial(_written, asked))


def _written(asked: EmbeddingFields, vectors: Sequence[bytes], tokens: int) -> object:
    data = [
        {"object": "embedding", "index": index, "embedding": _encoded(vector, asked.encoding_format)}
        for index, vector in enumerate(vectors)
    ]
    usage = {"prompt_tokens": tokens, "total_tokens": tokens}
    return {"object": "list", "data": data, "model": asked.model, "usage": usage}


def _encoded(vector: bytes, form: str) -> object:
    return b64encode(vector).decode() if form == "base64" else struct.unpack(f"<{len(vector) // 4}f", vector)

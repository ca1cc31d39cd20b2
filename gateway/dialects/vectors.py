"""Texts that clients want as vectors: shared out among workers, and put together again."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Annotated, Any

import trio
from msgspec import Meta
from starlette.types import Receive, Scope, Send

from ...client.asking import ModelProviders
from ...executor.text.model import check_task
from ...protocol.errors import LocalError, TransientError
from ...protocol.inference import InferTask
from ...protocol.limits.compute import PROMPTS_MAX
from ...scheduler.wire.supervision import plain_nursery
from ..limits import TEXTS_AT_ONCE_BYTES, TEXTS_MAX
from ..routing.response_stream import CompletedResponse, InferenceRequest, ResponseStream
from .reply import Answer, notice_leaving, origin, written

_PLACE = re.compile(r"(?s)task\.prompts\[(\d+)\]: (.*)")


OneOrMore = str | Annotated[list[Any], Meta(extra_json_schema={"items": {"type": "string"}, "minItems": 1})]
"""What requests have texts in. `texts_of` refuses what else clients send, and says what to do about it."""


@dataclass(frozen=True, slots=True)
class Texts:
    """What is to become vectors. `field` is the request's name for it; `cut`: of one that is too long only the
    beginning is read, and a header of the response says so."""

    texts: tuple[str, ...]
    field: str
    cut: bool = False


def texts_of(given: str | list[Any], field: str, *, cut: bool = False) -> Texts:
    """One text or several. Raises LocalError for what is none."""
    texts = [given] if isinstance(given, str) else given
    if not 1 <= len(texts) <= TEXTS_MAX:
        raise LocalError(f"has {len(texts)} texts", field=field, fix=f"from 1 to {TEXTS_MAX}")
    if not all(isinstance(text, str) for text in texts):
        fix = "send strings; with LangChain's OpenAIEmbeddings, set check_embedding_ctx_length=False"
        raise LocalError("contains token ids, which differ between models", field=field, fix=fix)
    return Texts(tuple(texts), field, cut)


def fits(model: ModelProviders, dimensions: int | None) -> None:
    """Raises LocalError when a vector is to have other dimensions than the model gives it."""
    if dimensions not in (None, model.dimensions):
        message = f"are {dimensions}, but embeddings of {model.name} have {model.dimensions}"
        raise LocalError(message, field="dimensions", fix="leave it out")


@dataclass(frozen=True, slots=True)
class EmbeddingsApp:
    """An ASGI application that answers one request. `write` makes JSON of all vectors, in the order of their texts, and
    of the number of tokens that were read."""

    answer: Answer
    name: str  # of the model, as the client calls it
    model: ModelProviders
    wanted: Texts
    write: Callable[[Sequence[bytes], int], object]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Raises CyxError while nothing is sent."""
        parts = list(_shared(self.wanted.texts))
        enough = trio.Event()
        answers = dict[int, CompletedResponse]()
        async with plain_nursery() as nursery:
            nursery.start_soon(notice_leaving, receive, [enough])
            async with plain_nursery() as working:
                for first, texts in parts:
                    working.start_soon(self._embed, first, texts, enough, answers)
            if enough.is_set():
                raise TransientError("the client cancelled the embedding request")
            said = [answers[first] for first, _ in parts]
            headers = {f"x-cyxnode-{name}": value for name, value in origin(*said).items()}
            if any(one.ended == "length" for one in said):
                headers["x-cyxnode-truncated"] = "true"
            vectors = [vector for one in said for vector in one.vectors]
            whole = self.write(vectors, sum(one.prompt_tokens for one in said))
            await written(whole, headers=headers)(scope, receive, send)
            nursery.cancel_scope.cancel()

    async def _embed(
        self, first: int, texts: tuple[str, ...], enough: trio.Event, answers: dict[int, CompletedResponse]
    ) -> None:
        task = InferTask(prompts=texts, dimensions=self.model.dimensions, cut=self.wanted.cut)
        try:
            check_task(task)
            answers[first] = await self.answer(
                InferenceRequest(self.name, task), ResponseStream((), lambda _: None, enough)
            )
        except LocalError as error:
            raise self._named(error, first) from None

    def _named(self, error: LocalError, first: int) -> LocalError:
        """In the words of the request, also where a worker has refused a text."""
        refused = error.field == "prompt"
        match = _PLACE.fullmatch(error.message if refused else f"{error.field}: {error.message}")
        if match is None:
            return error
        return LocalError(
            match[2], field=f"{self.wanted.field}[{first + int(match[1])}]", fix="" if refused else error.fix
        )


def _shared(texts: tuple[str, ...]) -> Iterator[tuple[int, tuple[str, ...]]]:
    """As many texts at a time as one worker gets, each time with the number of the first."""
    first = size = 0
    for place, text in enumerate(texts):
        more = len(text.encode(errors="replace"))
        if place - first == PROMPTS_MAX or (place > first and size + more > TEXTS_AT_ONCE_BYTES):
            yield first, texts[first:place]
            first = place
            size = 0
        size += more
    yield first, texts[first:]

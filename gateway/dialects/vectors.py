"""Splits the texts of an embedding request among workers, and reassembles the embeddings in order."""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

import trio
from msgspec import UNSET
from starlette.types import Receive, Scope, Send

from ...extensions.serving.router.providers import ModelProviders
from ...extensions.serving.router.response_stream import CompletedResponse, ResponseStream
from ...protocol.errors import LocalError, PromptError, TransientError
from ...protocol.inference import InferTask
from ...protocol.language_model import check_task
from ...protocol.limits.compute import PROMPTS_MAX
from ...scheduler.wire.supervision import plain_nursery
from ..limits import EMBEDDING_BATCH_BYTES, EMBEDDING_BATCHES, TEXTS_MAX
from ..routing.request import InferenceRequest
from .notices import notice_headers
from .reply import Answer, billing_metadata, json_response, watch_disconnect
from .tasks import Prompts, parse_prompts

_PROMPT_FIELD = re.compile(r"task\.prompts\[(\d+)\]")


@dataclass(frozen=True, slots=True)
class Texts:
    """The texts to embed, and the name of the request field that they came from.

    With `truncate`, a text that is too long is truncated and a response header reports it.
    """

    texts: tuple[str, ...]
    field: str
    truncate: bool = False
    is_tokenized: bool = False


def texts_of(value: Prompts, field: str, *, truncate: bool = False) -> Texts:
    """Validate an input of one or more texts, or their token ids. Raises LocalError for a wrong count."""
    texts, is_tokenized = parse_prompts(value, field)
    if not 1 <= len(texts) <= TEXTS_MAX:
        raise LocalError(f"has {len(texts)} texts", field=field, fix=f"from 1 to {TEXTS_MAX}")
    return Texts(texts, field, truncate, is_tokenized)


def unpack_floats(vector: bytes) -> tuple[float, ...]:
    return struct.unpack(f"<{len(vector) // 4}f", vector)


def check_dimensions(model: ModelProviders, dimensions: int | None) -> None:
    """Raise LocalError if the requested embedding size differs from the model's."""
    if dimensions not in (None, model.dimensions):
        message = f"is {dimensions}, but embeddings of {model.name} have {model.dimensions}"
        raise LocalError(message, field="dimensions", fix="leave it out")


@dataclass(frozen=True, slots=True)
class EmbeddingsApp:
    """An ASGI application that responds to one embedding request.

    `format_body` builds the JSON body from the embeddings, in input order, and the number of input tokens.
    """

    answer: Answer
    name: str  # the model's name in the request
    model: ModelProviders
    inputs: Texts
    format_body: Callable[[Sequence[bytes], int], object]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Send the response. Raises CyxError, before anything is sent, if a text cannot be embedded."""
        batches = list(_split_batches(self.inputs.texts))
        stop_requested = trio.Event()
        by_start = dict[int, CompletedResponse]()
        async with plain_nursery() as nursery:
            nursery.start_soon(watch_disconnect, receive, [stop_requested])
            async with plain_nursery() as batch_nursery:
                for start, texts in batches:
                    batch_nursery.start_soon(self._embed, start, texts, stop_requested, by_start)
            if stop_requested.is_set():
                raise TransientError("the client cancelled the embedding request")
            responses = [by_start[start] for start, _ in batches]
            headers = {f"x-cyxnode-{name}": value for name, value in billing_metadata(*responses).items()}
            if any(response.ended == "length" for response in responses):
                headers["x-cyxnode-truncated"] = "true"
            vectors = [vector for response in responses for vector in response.vectors]
            body = self.format_body(vectors, sum(response.prompt_tokens for response in responses))
            await json_response(body, headers=headers | notice_headers(scope))(scope, receive, send)
            nursery.cancel_scope.cancel()

    async def _embed(
        self, start: int, texts: tuple[str, ...], stop_requested: trio.Event, by_start: dict[int, CompletedResponse]
    ) -> None:
        task = InferTask(
            prompts=texts,
            dimensions=self.model.dimensions,
            cut=self.inputs.truncate,
            tokenized=self.inputs.is_tokenized or UNSET,
        )
        try:
            check_task(task)
            by_start[start] = await self.answer(
                InferenceRequest(self.name, task), ResponseStream(lambda _: None, stop_requested)
            )
        except LocalError as error:
            raise self._locate_error(error, start) from None

    def _locate_error(self, error: LocalError, start: int) -> LocalError:
        """Rewrite an error about a task's prompt, even a worker's, so that it names the text's index in the request."""
        index = error.index if isinstance(error, PromptError) else None
        if match := _PROMPT_FIELD.fullmatch(error.field):
            index = int(match[1])
        return error if index is None else error.for_field(f"{self.inputs.field}[{start + index}]")


def _split_batches(texts: tuple[str, ...]) -> Iterator[tuple[int, tuple[str, ...]]]:
    """Split `texts` into batches for one worker each, and yield each batch after the index of its first text."""
    sizes = [len(text.encode(errors="replace")) for text in texts]
    batch_bytes = max(EMBEDDING_BATCH_BYTES, sum(sizes) // EMBEDDING_BATCHES)
    start = size = 0
    for index, text_bytes in enumerate(sizes):
        if index - start == PROMPTS_MAX or (index > start and size + text_bytes > batch_bytes):
            yield start, texts[start:index]
            start = index
            size = 0
        size += text_bytes
    yield start, texts[start:]

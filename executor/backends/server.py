"""A model server that speaks OpenAI's API as a backend: vLLM, SGLang, llama-server, LM Studio and others.

The server is the operator's own, and names no digest of its model, so its answers are sold without a jury. One that
tells its tokens (vLLM) can score what others with the same model have written: see `reading.py`. Errors say whose fault
they are: see `http_client.py`.
"""

from __future__ import annotations

import re
import struct
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager
from hashlib import sha256
from typing import Any, TypeVar

import msgspec
import numpy as np
import trio

from ...protocol.errors import ExecutionFailed, LocalError
from ...protocol.inference import Generated, InferenceCheck, InferTask, Odds, StopReason, TokensGenerated
from ...protocol.limits.compute import MODEL_SERVER_SILENCE_S
from ..device.class_digest import class_digest
from ..limits import MODEL_LOOK_PATIENCE_S
from ..text.model import ModelFiles, check_manifest, check_task
from .http_client import ModelServerClient, open_client
from .openai_api import Chunk, ServerEmbeddings, ServerModels, ServerUsage, odds_of, read_chunk, request_of, text_of
from .reading import check
from .repeated_text import Emit, RepeatingSession, refuse_begun_document

T = TypeVar("T")
_BROKEN = "", "abort", "error"  # ends that the model did not choose


def digest_of(name: str, framing: Sequence[int] = ()) -> bytes:
    """All that is known of a server's model. `framing`: see `reading.framing_of`."""
    return sha256(b"cyx/served" + name.encode() + struct.pack(f"<{len(framing)}I", *framing)).digest()


class ServerSession(RepeatingSession):
    """One model of the server with one task. Cancelling closes the connection, at which the server stops."""

    def __init__(self, server: ServerInference, model: ModelFiles, task: InferTask) -> None:
        super().__init__(model, task)
        self._server = server
        self._tells_tokens = model.manifest.digest != digest_of(model.manifest.name)

    async def check(self, generated: Generated) -> InferenceCheck:
        """Read the answer once. Raises LocalError where nothing can be said of it."""
        if not self._tells_tokens:
            fix = "use a node whose model supports verification"
            raise LocalError("is not supported by this model's server", field="answer.tokens", fix=fix)
        return await check(self._server, self._model, self._task, generated)

    async def _answer(self, index: int, emit: Emit | None) -> Generated:
        return await (self._embedded if self._task.dimensions else self._written)(index, emit)

    async def _embedded(self, index: int, emit: Emit | None) -> Generated:
        started = trio.current_time()
        text = self._task.prompts[index]
        stop: StopReason = "end"
        while True:
            try:
                vector, read = await self._server.vector(self._model.name, text, index)
                break
            except LocalError:
                if not self._task.cut or len(text) < 2:
                    raise
                # each make has another word for it, or none, and tells no lengths
                text = text[: len(text) * 3 // 4]
                stop = "context"
        if len(vector) != 4 * self._task.dimensions:
            raise ExecutionFailed(f"the model server now returns embeddings of {len(vector) // 4} dimensions")
        if emit is not None:
            await emit(TokensGenerated(index, 0, (), "", True, read, stop, vector))
        elapsed_ms = round(1000 * (trio.current_time() - started))
        return Generated(index, "", (), read, 0, stop, elapsed_ms, b"", vector)

    async def _written(self, index: int, emit: Emit | None) -> Generated:
        started = trio.current_time()
        pieces = list[str]()
        thinks = False
        usage = ServerUsage()
        reason = ""
        odds = tuple[Odds, ...]()
        told = self._task.logprobs is None
        tokens = list[int]()
        sent = 0
        async with aclosing(self._chunks(index)) as chunks:
            async for chunk in chunks:
                usage = chunk.usage or usage
                for choice in chunk.choices[:1]:
                    reason = choice.finish_reason or reason
                    text, thinks = text_of(choice, thinks)
                    # those of a token in the middle of a character, or of a mark, may come before their text
                    odds += odds_of(choice, self._task.logprobs)
                    tokens += (self._tells_tokens and choice.token_ids) or ()
                    if not text:
                        continue
                    told = told or bool(odds)
                    if not told:
                        fix = "remove it, or use another model"
                        raise LocalError("is not supported by this model's server", field="task.logprobs", fix=fix)
                    if emit is not None:
                        read = usage.prompt_tokens
                        new = tuple(tokens[sent:])
                        place = sent if tokens else len(pieces)
                        await emit(TokensGenerated(index, place, new, text, False, read, logprobs=odds))
                    pieces.append(text)
                    odds = ()
                    sent = len(tokens)
        if reason in _BROKEN:
            raise ExecutionFailed("the model server's response was truncated")
        # one that counts nothing sends each token by itself, as a rule
        count = len(tokens) or usage.completion_tokens or len(pieces)
        stop: StopReason = "end"
        if reason == "length":
            stop = "length" if count >= self._task.num_predict else "context"
        if emit is not None:
            rest = tuple(tokens[sent:])
            place = sent if tokens else len(pieces)
            await emit(TokensGenerated(index, place, rest, "", True, usage.prompt_tokens, stop))
        elapsed_ms = round(1000 * (trio.current_time() - started))
        text = "".join(pieces)
        return Generated(index, text, tuple(tokens), usage.prompt_tokens, count, stop, elapsed_ms, b"")

    async def _chunks(self, index: int) -> AsyncGenerator[Chunk, None]:
        """Parts of the answer to a prompt."""
        path, body = request_of(self._task, index, self._model.name)
        try:
            async with aclosing(self._server.stream(path, body, index)) as chunks:
                async for chunk in chunks:
                    yield chunk
            return
        except LocalError:
            # SGLang, and vLLM in part, refuse what might outgrow the context. With one token they tell how much is read
            read = 0
            async with aclosing(self._server.stream(path, body | {"max_tokens": 1}, index)) as chunks:
                async for chunk in chunks:
                    read = chunk.usage.prompt_tokens if chunk.usage else read
            room = self._model.context_length - read - 1  # SGLang never fills the last place
            if not (read and 0 < room < self._task.num_predict):
                raise
        async with aclosing(self._server.stream(path, body | {"max_tokens": room}, index)) as chunks:
            async for chunk in chunks:
                yield chunk


class ServerInference:
    """Makes sessions with one server. Get one from `open_server`."""

    def __init__(self, client: ModelServerClient) -> None:
        self._client = client

    @property
    def execution_class(self) -> bytes:
        """One for all servers: they do not say what they are."""
        return class_digest({"server": "openai"})

    @property
    def description(self) -> dict[str, str]:
        """`device` (the server's own), and `sandbox` (none)."""
        return {"server": "openai", "device": "server", "sandbox": "none"}

    def inference_session(self, model: ModelFiles, task: InferTask) -> AbstractAsyncContextManager[ServerSession]:
        """A session. Raises LocalError for what no such server can do."""
        return self._inference_session(model, task)

    @asynccontextmanager
    async def _inference_session(self, model: ModelFiles, task: InferTask) -> AsyncIterator[ServerSession]:
        check_manifest(model.manifest)
        check_task(task)
        refuse_begun_document(task)
        if task.plain and task.logprobs is not None:
            raise LocalError(
                "is supported only in chat requests", field="task.logprobs", fix="remove it, or send a chat request"
            )
        if task.plain and task.form:
            # llama-server leaves it out in silence
            raise LocalError(
                "is supported only in chat requests", field="task.form", fix="remove it, or send a chat request"
            )
        await trio.lowlevel.checkpoint()
        yield ServerSession(self, model, task)

    async def models(self) -> dict[str, int]:
        """What it serves, with the context of each; 0 where it does not say."""
        async with self._client.errors_named():
            response = await self._client.get("models")
            if not response.is_success:
                url = self._client.url
                status = response.status_code
                fix = "give its base URL, ending in /v1"
                raise ExecutionFailed(f"{url} is not a model server: GET models returns {status} (fix: {fix})")
            found = msgspec.json.decode(response.content, type=ServerModels).data
        return {one.id: one.max_model_len or (one.meta and one.meta.n_ctx) or 0 for one in found}

    async def dimensions(self, name: str) -> int:
        """Of the vectors that a model makes of texts; 0 for one that writes, as some that write make vectors, too."""
        path, body = request_of(InferTask(prompts=("Hi",), num_predict=1), 0, name)
        try:
            async with aclosing(self.stream(path, body, 0)) as chunks:
                async for _ in chunks:
                    pass
        except (LocalError, ExecutionFailed):
            try:
                return len((await self.vector(name, "Hi", 0))[0]) // 4
            except (LocalError, ExecutionFailed):
                pass
        return 0

    async def vector(self, name: str, text: str, index: int) -> tuple[bytes, int]:
        """What a text becomes, as float32, and how many tokens were read. Raises what the module says."""
        made = await self.ask(
            "embeddings", {"model": name, "input": text, "encoding_format": "float"}, ServerEmbeddings, index
        )
        # LM Studio counts nothing here; a word is a token at the least
        read = made.usage.prompt_tokens or max(1, len(text.split()))
        return np.array(made.data[0].embedding, "<f4").tobytes(), read

    async def ask(self, path: str, body: dict[str, Any], answer: type[T], index: int = 0) -> T:
        """One document for another. A `path` with / in front begins at the server, not at its API."""
        return await self._client.post(path, body, answer, index)

    async def stream(self, path: str, body: dict[str, Any], index: int) -> AsyncGenerator[Chunk, None]:
        """Parts of the answer to a prompt. Raises what the module says."""
        async with self._client.errors_named(), aclosing(self._client.lines(path, body, index)) as lines:
            async for line in lines:
                if line.startswith(b"data:") and (data := line[5:].strip()) != b"[DONE]":
                    yield read_chunk(data, index)


@asynccontextmanager
async def open_server(url: str, *, silence_max_s: float = MODEL_SERVER_SILENCE_S) -> AsyncIterator[ServerInference]:
    """Speak to the server whose API begins at `url`, which ends with /v1 as a rule."""
    async with open_client(url, silence_max_s, "start it") as client:
        yield ServerInference(client)


async def models_at(url: str) -> dict[str, int]:
    """What a server that speaks OpenAI's API serves, with the context of each, 0 where it does not say. Raises
    TransientError when it does not answer."""
    if not re.fullmatch(r"https?://([\w.-]+|\[[0-9a-fA-F:.]+\])(:\d{1,5})?(/[\w./-]*)?", url, re.ASCII):
        raise LocalError(f"{url[:80]!r} is not a URL", field="from", fix="write it like http://127.0.0.1:8000/v1")
    async with open_server(url, silence_max_s=MODEL_LOOK_PATIENCE_S) as backend:
        return await backend.models()

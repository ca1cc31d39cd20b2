"""The backend for OpenAI-compatible model servers, such as vLLM, SGLang, llama-server and LM Studio.

The server belongs to the operator and reports no digest of its model, so its responses are sold without a jury. A
server that reports token ids (vLLM) can score other nodes' responses; see `reading.py`. `http_client.py` describes the
errors.
"""

from __future__ import annotations

import re
import struct
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from hashlib import sha256
from typing import Any, TypeVar

import msgspec
import numpy as np
import trio

from ....executor.device.class_digest import class_digest
from ....executor.limits import MODEL_POLL_TIMEOUT_S
from ....protocol.errors import ExecutionFailed, LocalError
from ....protocol.inference import Generated, InferenceCheck, InferTask, StopReason
from ....protocol.language_model import ModelFiles, check_manifest, check_task
from ....protocol.limits.compute import MODEL_SERVER_SILENCE_S
from .features import ModelFeatures, require_text
from .http_client import ModelServerClient, open_client, root_url
from .openai_api import (
    Chunk,
    ServerEmbeddings,
    ServerModels,
    ServerProperties,
    ServerUsage,
    read_chunk,
    request_of,
)
from .prefix_cache import CachedDialogues, cached_dialogues
from .reading import check
from .repeated_text import Emit, RepeatingSession, check_output_schema
from .server_response import ServerResponse, complete

T = TypeVar("T")
_ABORTED_REASONS = "", "abort", "error"  # finish reasons that the model did not choose


def digest_of(name: str, suffix_tokens: Sequence[int] = ()) -> bytes:
    """Return a digest of all that is known about a server's model: its name and its `reading.template_suffix`."""
    return sha256(b"cyx/served" + name.encode() + struct.pack(f"<{len(suffix_tokens)}I", *suffix_tokens)).digest()


class ServerSession(RepeatingSession):
    """Runs one task on a model of the server. Cancelling closes the connection, which stops the generation."""

    def __init__(self, server: ServerInference, model: ModelFiles, task: InferTask) -> None:
        super().__init__(model, task)
        self._server = server
        self._reports_token_ids = model.manifest.digest != digest_of(model.manifest.name)

    async def check(self, generated: Generated) -> InferenceCheck:
        """Verify a response by scoring its tokens. Raises LocalError if the server or the task does not allow that."""
        if not self._reports_token_ids:
            fix = "use a node whose model supports verification"
            raise LocalError("is not supported by this model's server", field="answer.tokens", fix=fix)
        return await check(self._server, self._model, self._task, generated)

    async def _answer(self, index: int, emit: Emit | None) -> Generated:
        if self._task.dimensions:
            return await self._embed(index, emit)
        return await self._complete(index, emit)

    async def _embed(self, index: int, emit: Emit | None) -> Generated:
        started = trio.current_time()
        text = self._task.prompts[index]
        stop: StopReason = "end"
        while True:
            try:
                vector, prompt_tokens = await self._server.embed(self._model.name, text, index)
                break
            except LocalError:
                if not self._task.cut or len(text) < 2:
                    raise
                # Servers have no common truncation option and report no lengths, so shorten and retry.
                text = text[: len(text) * 3 // 4]
                stop = "context"
        return await self._embedding(index, emit, vector, prompt_tokens, stop, started)

    async def _complete(self, index: int, emit: Emit | None) -> Generated:
        task = self._task
        features = await self._server.features() if task.uses_tools or task.images else ModelFeatures()
        features.check(task)
        return await complete(self._read, task, index, emit, server="this model's server", takes_tools=features.tools)

    async def _read(self, task: InferTask, response: ServerResponse) -> Generated:
        """Send `task`, and stream the server's chunks into `response`."""
        usage = ServerUsage()
        reason = ""
        async with aclosing(self._chunks(task, response.index)) as chunks:
            async for chunk in chunks:
                usage = chunk.usage or usage
                if chunk.prompt_progress is not None:
                    await response.report_progress(chunk.prompt_progress.processed)
                response.prompt_tokens = usage.prompt_tokens or response.prompt_tokens
                if usage.prompt_tokens_details is not None:
                    response.cached_tokens = usage.prompt_tokens_details.cached_tokens or 0
                for choice in chunk.choices[:1]:
                    reason = choice.finish_reason or reason
                    await response.add(choice, (self._reports_token_ids and choice.token_ids) or ())
                if response.is_complete:
                    break
        if reason in _ABORTED_REASONS and not response.is_complete:
            raise ExecutionFailed("the model server's response was truncated")
        self._server.cache_of(self._model.name).finish(task, response.index)
        return await response.finish(usage.completion_tokens, is_cut_off=reason == "length")

    async def _chunks(self, task: InferTask, index: int) -> AsyncGenerator[Chunk, None]:
        """Yield the chunks of one response, retrying with a lower token limit if the context is too short for it."""
        path, body = request_of(task, index, self._model.name)
        if task.salt:
            body["cache_prompt"] = self._server.cache_of(self._model.name).begin(task, index)  # llama-server
        has_started = False
        try:
            async with aclosing(self._server.stream(path, body, index)) as chunks:
                async for chunk in chunks:
                    has_started = True
                    yield chunk
            return
        except LocalError:
            if has_started:
                raise
            # SGLang, and sometimes vLLM, refuse a request that could outgrow the context. A request for one token
            # reveals the prompt's length.
            prompt_tokens = 0
            async with aclosing(self._server.stream(path, body | {"max_tokens": 1}, index)) as chunks:
                async for chunk in chunks:
                    prompt_tokens = chunk.usage.prompt_tokens if chunk.usage else prompt_tokens
            max_tokens = self._model.context_length - prompt_tokens - 1  # SGLang never fills the last position
            if not (prompt_tokens and 0 < max_tokens < self._task.num_predict):
                raise
        async with aclosing(self._server.stream(path, body | {"max_tokens": max_tokens}, index)) as chunks:
            async for chunk in chunks:
                yield chunk


class ServerInference:
    """Opens sessions with one OpenAI-compatible server. Create it with `open_server`."""

    def __init__(self, client: ModelServerClient) -> None:
        self._client = client

    @property
    def execution_class(self) -> bytes:
        """The hardware fingerprint, which is the same for all servers because they do not identify themselves."""
        return class_digest({"server": "openai"})

    @property
    def description(self) -> dict[str, str]:
        """The kind of server, plus placeholders for `device` and `sandbox`."""
        return {"server": "openai", "device": "server", "sandbox": "none"}

    @asynccontextmanager
    async def inference_session(self, model: ModelFiles, task: InferTask) -> AsyncIterator[ServerSession]:
        """Open a session. Entering raises LocalError for a task that these servers do not support."""
        # Servers name a model as they like, often by the path of its file.
        check_manifest(msgspec.structs.replace(model.manifest, name="model"))
        check_task(task)
        require_text(task)
        await check_output_schema(task)
        if task.plain and task.logprobs is not None:
            raise LocalError(
                "is supported only in chat requests", field="task.logprobs", fix="remove it, or send a chat request"
            )
        if task.plain and task.form:
            # llama-server would silently ignore the schema.
            raise LocalError(
                "is supported only in chat requests", field="task.form", fix="remove it, or send a chat request"
            )
        await trio.lowlevel.checkpoint()
        yield ServerSession(ServerInference(self._client.for_task(task)), model, task)

    def cache_of(self, name: str) -> CachedDialogues:
        return cached_dialogues(root_url(self._client.url), name)

    async def features(self) -> ModelFeatures:
        """Return what the server's model can do. Only llama-server tells, which silently drops unsupported tools."""
        properties = ServerProperties()
        with suppress(ExecutionFailed, msgspec.MsgspecError, UnicodeDecodeError):
            properties = msgspec.json.decode((await self._client.get("/props")).content, type=ServerProperties)
        template = properties.chat_template
        return ModelFeatures(
            tools=bool(properties.chat_template_caps.get("supports_tools", True)),
            images=bool(properties.modalities.get("vision", True)),
            thinking="<think>" in template or "enable_thinking" in template,
        )

    async def models(self) -> dict[str, int]:
        """Return the context length of each of the server's models, or 0 where it is not reported."""
        async with self._client.translate_errors():
            response = await self._client.get("models")
            if not response.is_success:
                url = self._client.url
                status = response.status_code
                fix = "give its base URL, ending in /v1"
                raise ExecutionFailed(f"{url} is not a model server: GET models returns {status}", fix=fix)
            models = msgspec.json.decode(response.content, type=ServerModels).data
        return {model.id: model.max_model_len or (model.meta and model.meta.n_ctx) or 0 for model in models}

    async def dimensions(self, name: str) -> int:
        """Return a model's embedding size, or 0 if it generates text.

        Generation is tried first, because some generative models also return embeddings.
        """
        path, body = request_of(InferTask(prompts=("Hi",), num_predict=1), 0, name)
        try:
            async with aclosing(self.stream(path, body, 0)) as chunks:
                async for _ in chunks:
                    pass
        except (LocalError, ExecutionFailed):
            try:
                return len((await self.embed(name, "Hi", 0))[0]) // 4
            except (LocalError, ExecutionFailed):
                pass
        return 0

    async def embed(self, name: str, text: str, index: int) -> tuple[bytes, int]:
        """Return the float32 embedding of `text` and the number of input tokens."""
        response = await self.post(
            "embeddings", {"model": name, "input": text, "encoding_format": "float"}, ServerEmbeddings, index
        )
        # LM Studio reports no count here. Each word is at least one token.
        prompt_tokens = response.usage.prompt_tokens or max(1, len(text.split()))
        return np.array(response.data[0].embedding, "<f4").tobytes(), prompt_tokens

    async def post(self, path: str, body: dict[str, Any], response_type: type[T], index: int = 0) -> T:
        """Post `body` and decode the response. A `path` that begins with / is relative to the server's root."""
        return await self._client.post(path, body, response_type, index)

    async def stream(self, path: str, body: dict[str, Any], index: int) -> AsyncGenerator[Chunk, None]:
        """Post a streaming request and yield its chunks."""
        async with self._client.translate_errors(), aclosing(self._client.lines(path, body, index)) as lines:
            async for line in lines:
                if line.startswith(b"data:") and (data := line[5:].strip()) != b"[DONE]":
                    yield read_chunk(data, index)


@asynccontextmanager
async def open_server(url: str, *, silence_max_s: float = MODEL_SERVER_SILENCE_S) -> AsyncIterator[ServerInference]:
    """Open a backend for the server whose API is at `url`, which usually ends in /v1."""
    async with open_client(url, silence_max_s, "start it") as client:
        yield ServerInference(client)


async def models_at(url: str) -> dict[str, int]:
    """Return the context length (0 if unknown) of each model of the OpenAI-compatible server at `url`.

    Raises TransientError if the server does not answer.
    """
    if not re.fullmatch(r"https?://([\w.-]+|\[[0-9a-fA-F:.]+\])(:\d{1,5})?(/[\w./-]*)?", url, re.ASCII):
        raise LocalError(f"{url[:80]!r} is not a URL", field="from", fix="write it like http://127.0.0.1:8000/v1")
    async with open_server(url, silence_max_s=MODEL_POLL_TIMEOUT_S) as backend:
        return await backend.models()

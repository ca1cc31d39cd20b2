"""An Ollama server as a backend, through its native API.

Its OpenAI-compatible API is not used even where the operator names it: that drops top_k and min_p, puts the chat
template around plain texts, and truncates dialogues and embedding inputs, all without an error.

Ollama returns text, but no token ids and no logits, so a claim is checked by running the prompt again.

Ollama puts a message's images before its text, and applies its penalties to the prompt's tokens too.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager, suppress
from functools import partial
from typing import Any

import msgspec
import numpy as np
import trio

from ....executor.device.class_digest import class_digest
from ....executor.limits import MODEL_CONTEXT_DEFAULT, MODEL_POLL_TIMEOUT_S, OLLAMA_UNLOAD_POLL_S
from ....protocol.errors import ExecutionFailed, LocalError, TransientError
from ....protocol.inference import Generated, InferTask, StopReason
from ....protocol.language_model import ModelFiles, ModelManifest, check_manifest, check_task
from ....protocol.limits.compute import CONTEXT_MAX, MODEL_SERVER_BUSY_S, MODEL_SERVER_SILENCE_S
from . import ollama_api as api
from .features import ModelFeatures, require_text
from .http_client import ModelServerClient, open_client, root_url
from .prefix_cache import CacheOwner, cache_owner
from .repeated_text import Emit, RepeatingSession, check_output_schema
from .server_response import ServerResponse, complete

_CONTINUED_TOKENS_MAX = 2
"""The most tokens that a one-letter prefill adds to a prompt, unless the template opens a new turn after it."""
_REPEATS_MAX = 30
"""Ollama ends a response without a last line once a token, stripped of whitespace, has repeated more often."""


def num_ctx_of(manifest: ModelManifest) -> int | None:
    """Return the context length to request, or None for the server's own setting.

    A model added by URL keeps that setting unless it is offered with more than the default context.
    """
    own_setting = manifest.kind == "server" and manifest.context_length <= MODEL_CONTEXT_DEFAULT
    return None if own_setting else manifest.context_length


class OllamaSession(RepeatingSession):
    """Runs one task on a model of the server. Cancelling closes the connection, which stops the generation."""

    def __init__(self, client: ModelServerClient, model: ModelFiles, task: InferTask, features: ModelFeatures) -> None:
        super().__init__(model, task)
        self._client = client
        self._features = features
        self._num_ctx = num_ctx_of(model.manifest)

    async def _answer(self, index: int, emit: Emit | None) -> Generated:
        if self._task.dimensions:
            return await self._embed(index, emit)
        if not self._task.salt:
            return await self._complete(index, emit)
        reset = partial(OllamaInference(self._client, "").reset_cache, self._model.name)
        async with _cache_of(self._client, self._model.name).turn(self._task.salt, reset):
            return await self._complete(index, emit)

    async def _complete(self, index: int, emit: Emit | None) -> Generated:
        task = self._task
        # Ollama cannot require a call, and does not parse the calls that follow a raw prompt with a prefill.
        takes_tools = self._features.tools and not (task.tool_choice or task.begun)
        try:
            return await complete(
                self._read, task, index, emit, server="this version of Ollama", takes_tools=takes_tools
            )
        except ExecutionFailed as error:
            # Ollama's runner crashes on an image that it cannot decode. That must not take the model off the market.
            if task.images and "runner has unexpectedly stopped" in str(error):
                fix = "send an intact PNG or JPEG file, or a smaller one"
                raise LocalError("has an image that Ollama could not process", field="task.turns", fix=fix) from None
            raise

    async def _read(self, task: InferTask, response: ServerResponse) -> Generated:
        """Send `task`, and stream the server's lines into `response`."""
        index = response.index
        path, request = await self._request(task, index)
        last: api.Completion | None = None
        last_tokens = deque[str](maxlen=_REPEATS_MAX)
        may_hide_tokens = "tools" in request  # Ollama's parsers hold back unfinished calls, and whitespace.
        async with self._client.translate_errors(), aclosing(self._client.lines(path, request, index)) as lines:
            async for line in lines:
                part = api.read_completion(line, index)
                choice = part.as_choice()
                await response.add(choice)
                last_tokens.append((choice.delta.content or choice.delta.reasoning or "").strip())
                may_hide_tokens |= bool(choice.delta.reasoning)
                if part.done or response.is_complete:
                    last = part
                if response.is_complete:
                    break
        if last is None:
            # A crash gives an error line or a broken connection instead.
            if may_hide_tokens or (len(last_tokens) == _REPEATS_MAX and len(set(last_tokens)) == 1):
                return await response.finish(0, is_cut_off=True)
            raise ExecutionFailed("the model server's response was truncated")
        response.prompt_tokens = last.prompt_eval_count or 0
        return await response.finish(last.eval_count or 0, is_cut_off=last.done_reason == "length")

    async def _request(self, task: InferTask, index: int) -> tuple[str, dict[str, Any]]:
        """Return the path and body of the request for one prompt."""
        request = api.completion_request(task, index, self._model.name, self._num_ctx)
        if not (task.turns or task.begun or task.tools):
            return "/api/generate", request | {"prompt": task.prompts[index], "system": task.system, "raw": task.plain}
        request["messages"] = [api.chat_message(turn) for turn in task.dialogue(index)]
        return await self._prefill_request(request, index) if task.begun else ("/api/chat", request)

    async def _prefill_request(self, request: dict[str, Any], index: int) -> tuple[str, dict[str, Any]]:
        """Return the path and body of a request that continues a prefilled response.

        Many templates close a final assistant turn and open a new one. In that case the server renders the dialogue,
        and the result is sent back as a raw prompt.
        """

        def ending_with(text: str) -> dict[str, Any]:
            return request | {"messages": [*request["messages"], {"role": "assistant", "content": text}]}

        async def render(chat: dict[str, Any]) -> api.Completion:
            options = chat["options"] | {"num_predict": 1}  # old versions ignore the flag, and generate
            body = chat | {"stream": False, "_debug_render_only": True, "options": options}
            return await self._client.post("/api/chat", body, api.Completion, index)

        prefill = self._task.begun
        closed = await render(request)
        continued = await render(ending_with(prefill))
        if closed.debug_info is not None and continued.debug_info is not None:
            if continued.debug_info.rendered_template.endswith(prefill):
                return "/api/chat", ending_with(prefill)
            if self._task.images:
                fix = "end the conversation with a user message"
                raise LocalError("cannot be continued after images with this model", field="task.begun", fix=fix)
            raw = {name: value for name, value in request.items() if name != "messages"}
            return "/api/generate", raw | {"prompt": closed.debug_info.rendered_template + prefill, "raw": True}
        added_tokens = ((await render(ending_with("A"))).prompt_eval_count or 0) - (closed.prompt_eval_count or 0)
        if added_tokens > _CONTINUED_TOKENS_MAX:
            fix = "end the conversation with a user message, or use a node with a newer Ollama"
            raise LocalError("cannot be continued with this model's template", field="task.begun", fix=fix)
        return "/api/chat", ending_with(prefill)

    async def _embed(self, index: int, emit: Emit | None) -> Generated:
        started = trio.current_time()
        request = api.load_request(self._model.name, self._num_ctx, embeds=True) | {"input": self._task.prompts[index]}
        stop: StopReason = "end"
        try:
            response = await self._client.post("/api/embed", request | {"truncate": False}, api.Embeddings, index)
        except LocalError:
            if not self._task.cut:
                raise
            response = await self._client.post("/api/embed", request | {"truncate": True}, api.Embeddings, index)
            stop = "context"
        vector = np.array(response.embeddings[0], "<f4").tobytes()
        prompt_tokens = max(1, response.prompt_eval_count)
        return await self._embedding(index, emit, vector, prompt_tokens, stop, started)


class OllamaInference:
    """Opens sessions with one Ollama server. Create it with `open_ollama`."""

    def __init__(self, client: ModelServerClient, version: str) -> None:
        self._client = client
        self._server_info = {"ollama": version}

    @property
    def execution_class(self) -> bytes:
        """The hardware fingerprint: a digest of the server's version, which is all that Ollama reports."""
        return class_digest(self._server_info)

    @property
    def description(self) -> dict[str, str]:
        """The server's version, plus placeholders for `device` and `sandbox`."""
        return {**self._server_info, "device": "server", "sandbox": "none"}

    @asynccontextmanager
    async def inference_session(self, model: ModelFiles, task: InferTask) -> AsyncIterator[OllamaSession]:
        """Open a session. The server must have the model, and for kind `ollama` its digest must match the manifest."""
        manifest = model.manifest
        check_manifest(manifest)
        check_task(task)
        require_text(task)
        await check_output_schema(task)
        if manifest.kind not in ("ollama", "server"):
            raise LocalError(f"is {manifest.kind}", field="model.kind", fix="this backend runs ollama models")
        digest = await self.digest_of(manifest.name)
        if manifest.kind == "ollama" and digest != manifest.digest:
            raise ExecutionFailed(
                f"the model server's {manifest.name} is a different model: its digest is {digest.hex()}"
            )
        features = await self.features(manifest.name) if task.uses_tools or task.images else ModelFeatures()
        features.check(task)
        yield OllamaSession(self._client.for_task(task), model, task, features)

    async def features(self, name: str) -> ModelFeatures:
        """Return what a model can do. A server that lists no capabilities gets tools as text, and no images."""
        capabilities = (await self._show(name)).capabilities or ()
        return ModelFeatures("tools" in capabilities, "vision" in capabilities, "thinking" in capabilities)

    async def _show(self, name: str) -> api.ModelInfo:
        with suppress(ExecutionFailed, LocalError):
            return await self._client.post("/api/show", {"model": name}, api.ModelInfo)
        return api.ModelInfo()

    async def digests(self) -> dict[str, bytes]:
        """Return the digest of each of the server's models, empty if it reports none. Raises TransientError."""
        return {model.model: _parse_digest(model.digest) for model in await self._list("/api/tags")}

    async def digest_of(self, name: str) -> bytes:
        """Return the digest of a model. Raises ExecutionFailed if the server does not have it."""
        digests = await self.digests()
        digest = digests.get(name, digests.get(f"{name}:latest"))
        if digest is None:
            raise ExecutionFailed(f"the model server has no {name}", fix=f"ollama pull {name}")
        return digest

    async def model_details(self, name: str) -> tuple[str, int]:
        """Return a model's quantisation and trained context length, or '' and 0 if the server does not report them."""
        info = await self._show(name)
        quantisation = (info.details and info.details.quantization_level) or ""
        lengths = [
            value
            for key, value in (info.model_info or {}).items()
            if key.endswith(".context_length") and isinstance(value, int) and value > 0
        ]
        return quantisation[:16], min([*lengths, CONTEXT_MAX]) if lengths else 0

    async def in_memory(self, name: str, context: int | None = None) -> bool | None:
        """Return whether a model is loaded (with `context`, if given), or None if the server does not report it."""
        try:
            loaded = await self._list("/api/ps")
        except ExecutionFailed:
            return None
        contexts = [model.context_length for model in loaded if model.model in (name, f"{name}:latest")]
        return any(context is None or length in (0, context) for length in contexts)

    async def listed_model(self, name: str, *, loaded: bool) -> api.ListedModel | None:
        """Return a model's entry among the server's loaded or stored models, or None if it reports none."""
        try:
            models = await self._list("/api/ps" if loaded else "/api/tags")
        except ExecutionFailed:
            return None
        return next((model for model in models if model.model in (name, f"{name}:latest")), None)

    async def load(self, name: str, context: int | None, *, embeds: bool = False) -> None:
        """Have the server load a model with the context that its sessions ask for. Cancelling aborts the load."""
        path = "/api/embed" if embeds else "/api/generate"
        text_field = "input" if embeds else "prompt"
        request = api.load_request(name, context, embeds=embeds) | {text_field: "", "stream": False}
        if await self.in_memory(name) is False:
            _cache_of(self._client, name).note_unloaded()
        try:
            await self._client.post(path, request, dict)
        except LocalError as error:
            raise ExecutionFailed(error.message) from None

    async def unload(self, name: str) -> None:
        """Have the server unload a model as soon as no request uses it."""
        await self._client.post("/api/generate", {"model": name, "keep_alive": 0, "prompt": "", "stream": False}, dict)

    async def reset_cache(self, name: str) -> None:
        """Unload a model, and wait until its prefix cache is gone. Raises TransientError if others keep it loaded."""
        with trio.move_on_after(MODEL_SERVER_BUSY_S):
            # The server answers before it has unloaded the model, and any new request cancels the unloading.
            while (is_loaded := await self.in_memory(name)) is not False:
                await self.unload(name)
                await trio.sleep(OLLAMA_UNLOAD_POLL_S)
                if is_loaded is None:
                    break
            return
        raise TransientError("the model server is busy with another client's requests")

    async def _list(self, path: str) -> list[api.ListedModel]:
        response = await self._client.get(path)
        if not response.is_success:
            raise ExecutionFailed(f"the model server failed ({response.status_code}): GET {path}")
        async with self._client.translate_errors():
            return msgspec.json.decode(response.content, type=api.ModelList).models or []


@asynccontextmanager
async def open_ollama(
    url: str = "http://127.0.0.1:11434", *, silence_max_s: float = MODEL_SERVER_SILENCE_S
) -> AsyncIterator[OllamaInference]:
    """Connect to a server and read its version. Raises TransientError when no server answers."""
    async with open_client(url, silence_max_s, "ollama serve") as client:
        version = "unknown"
        with suppress(ValueError, KeyError, TypeError):
            version = str((await client.get("/api/version")).json()["version"])[:64]
        yield OllamaInference(client, version)


async def is_ollama(url: str) -> bool:
    """Return whether the OpenAI-compatible server at `url` is Ollama. Raises TransientError if it is down."""
    async with open_client(url, MODEL_POLL_TIMEOUT_S, "start it") as client:
        with suppress(ExecutionFailed):
            # A cyxnode gateway sends the same greeting but cannot render templates. Only it serves /openapi.json.
            greeting = await client.get("/")
            return greeting.content == b"Ollama is running" and not (await client.get("/openapi.json")).is_success
    return False


def _cache_of(client: ModelServerClient, name: str) -> CacheOwner:
    return cache_owner(root_url(client.url), name.removesuffix(":latest"))


def _parse_digest(text: str | None) -> bytes:
    try:
        return bytes.fromhex((text or "").removeprefix("sha256:"))
    except ValueError:
        return b""

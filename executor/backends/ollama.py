"""An Ollama server as a backend, through its native API.

Its OpenAI-compatible API is not used even where the operator names it: that drops top_k and min_p, puts the chat
template around plain texts, and truncates dialogues and embedding inputs, all without an error.

Ollama returns text, but no token ids and no logits, so a claim is checked by running the prompt again.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager, suppress
from typing import Any

import msgspec
import numpy as np
import trio

from ...protocol.errors import ExecutionFailed, LocalError
from ...protocol.inference import Generated, InferTask, Odds, StopReason, TokensGenerated
from ...protocol.limits.compute import CONTEXT_MAX, MODEL_SERVER_SILENCE_S
from ..device.class_digest import class_digest
from ..limits import MODEL_CONTEXT_DEFAULT, MODEL_LOOK_PATIENCE_S
from ..text.model import ModelFiles, ModelManifest, check_manifest, check_task
from . import ollama_api as api
from .http_client import ModelServerClient, open_client
from .openai_api import odds_of, text_of
from .repeated_text import Emit, RepeatingSession, refuse_begun_document

_CONTINUED_TOKENS_MAX = 2  # that one more letter adds to a prompt, unless the template opens a new turn after it


def num_ctx_of(manifest: ModelManifest) -> int | None:
    """The context to ask for. A model added by URL keeps the server's own setting unless a longer one is offered."""
    own_setting = manifest.kind == "server" and manifest.context_length <= MODEL_CONTEXT_DEFAULT
    return None if own_setting else manifest.context_length


class OllamaSession(RepeatingSession):
    """One model of the server with one task. Cancelling closes the connection, which stops the server."""

    def __init__(self, client: ModelServerClient, model: ModelFiles, task: InferTask) -> None:
        super().__init__(model, task)
        self._client = client
        self._num_ctx = num_ctx_of(model.manifest)

    async def _answer(self, index: int, emit: Emit | None) -> Generated:
        return await (self._embed if self._task.dimensions else self._complete)(index, emit)

    async def _complete(self, index: int, emit: Emit | None) -> Generated:
        started = trio.current_time()
        pieces = list[str]()
        thinks = False
        odds = tuple[Odds, ...]()
        has_odds = self._task.logprobs is None
        path, request = await self._request(index)
        last: api.Completion | None = None
        async with self._client.errors_named(), aclosing(self._client.lines(path, request, index)) as lines:
            async for line in lines:
                part = api.read_completion(line, index)
                choice = part.as_choice()
                text, thinks = text_of(choice, thinks)
                odds += odds_of(choice, self._task.logprobs)
                has_odds = has_odds or bool(odds)
                if text and not has_odds:
                    fix = "remove it, or use another model"
                    raise LocalError("is not supported by this version of Ollama", field="task.logprobs", fix=fix)
                if emit is not None and (text or part.done):
                    await emit(TokensGenerated(index, len(pieces), (), text, part.done, logprobs=odds if text else ()))
                if text:
                    pieces.append(text)
                    odds = ()
                if part.done:
                    last = part
        if last is None:
            raise ExecutionFailed("the model server's response was truncated")
        count = last.eval_count or len(pieces)
        stop: StopReason = "end"
        if last.done_reason == "length":
            stop = "length" if count >= self._task.num_predict else "context"
        return Generated(index, "".join(pieces), (), last.prompt_eval_count or 0, count, stop, _ms_since(started), b"")

    async def _request(self, index: int) -> tuple[str, dict[str, Any]]:
        """Path and body for one prompt."""
        task = self._task
        request = api.completion_request(task, index, self._model.name, self._num_ctx)
        if not task.turns and not task.begun:
            return "/api/generate", request | {"prompt": task.prompts[index], "system": task.system, "raw": task.plain}
        request["messages"] = [{"role": turn.role, "content": turn.text} for turn in task.dialogue(index)]
        return await self._prefilled(request, index) if task.begun else ("/api/chat", request)

    async def _prefilled(self, request: dict[str, Any], index: int) -> tuple[str, dict[str, Any]]:
        """A request that continues the begun answer. Many templates close a final assistant turn and open a new one;
        then the dialogue is rendered by the server and sent back as a raw prompt."""

        def ending_with(text: str) -> dict[str, Any]:
            return request | {"messages": [*request["messages"], {"role": "assistant", "content": text}]}

        async def render(chat: dict[str, Any]) -> api.Completion:
            options = chat["options"] | {"num_predict": 1}  # old versions ignore the flag, and generate
            body = chat | {"stream": False, "_debug_render_only": True, "options": options}
            return await self._client.post("/api/chat", body, api.Completion, index)

        begun = self._task.begun
        closed = await render(request)
        continued = await render(ending_with(begun))
        if closed.debug_info is not None and continued.debug_info is not None:
            if continued.debug_info.rendered_template.endswith(begun):
                return "/api/chat", ending_with(begun)
            raw = {name: value for name, value in request.items() if name != "messages"}
            return "/api/generate", raw | {"prompt": closed.debug_info.rendered_template + begun, "raw": True}
        added = ((await render(ending_with("A"))).prompt_eval_count or 0) - (closed.prompt_eval_count or 0)
        if added > _CONTINUED_TOKENS_MAX:
            fix = "end the conversation with a user message, or use a node with a newer Ollama"
            raise LocalError("cannot be continued with this model's template", field="task.begun", fix=fix)
        return "/api/chat", ending_with(begun)

    async def _embed(self, index: int, emit: Emit | None) -> Generated:
        started = trio.current_time()
        request = api.load_request(self._model.name, self._num_ctx) | {"input": self._task.prompts[index]}
        stop: StopReason = "end"
        try:
            made = await self._client.post("/api/embed", request | {"truncate": False}, api.Embeddings, index)
        except LocalError:
            if not self._task.cut:
                raise
            made = await self._client.post("/api/embed", request | {"truncate": True}, api.Embeddings, index)
            stop = "context"
        vector = np.array(made.embeddings[0], "<f4").tobytes()
        read = max(1, made.prompt_eval_count)
        if len(vector) != 4 * self._task.dimensions:
            raise ExecutionFailed(f"the model server now returns embeddings of {len(vector) // 4} dimensions")
        if emit is not None:
            await emit(TokensGenerated(index, 0, (), "", True, read, stop, vector))
        return Generated(index, "", (), read, 0, stop, _ms_since(started), b"", vector)


class OllamaInference:
    """Makes sessions with one server. Get one from `open_ollama`."""

    def __init__(self, client: ModelServerClient, version: str) -> None:
        self._client = client
        self._described = {"ollama": version}

    @property
    def execution_class(self) -> bytes:
        """Digest of the server's version, which is all that it reports."""
        return class_digest(self._described)

    @property
    def description(self) -> dict[str, str]:
        """What the class covers, `device` (the server's own), and `sandbox` (none)."""
        return {**self._described, "device": "server", "sandbox": "none"}

    def inference_session(self, model: ModelFiles, task: InferTask) -> AbstractAsyncContextManager[OllamaSession]:
        """A session. The server must have the model; one of kind `ollama` also with the manifest's digest."""
        return self._inference_session(model, task)

    @asynccontextmanager
    async def _inference_session(self, model: ModelFiles, task: InferTask) -> AsyncIterator[OllamaSession]:
        manifest = model.manifest
        check_manifest(manifest)
        check_task(task)
        refuse_begun_document(task)
        if manifest.kind not in ("ollama", "server"):
            raise LocalError(f"is {manifest.kind}", field="model.kind", fix="this backend runs ollama models")
        found = await self.digest_of(manifest.name)
        if manifest.kind == "ollama" and found != manifest.digest:
            raise ExecutionFailed(
                f"the model server's {manifest.name} is a different model: its digest is {found.hex()}"
            )
        yield OllamaSession(self._client, model, task)

    async def digests(self) -> dict[str, bytes]:
        """The server's models and their digests; empty bytes where it names none. Raises TransientError."""
        return {model.model: _digest(model.digest) for model in await self._list("/api/tags")}

    async def digest_of(self, name: str) -> bytes:
        """The digest of one of them. Raises ExecutionFailed when it is not there."""
        digests = await self.digests()
        found = digests.get(name, digests.get(f"{name}:latest"))
        if found is None:
            raise ExecutionFailed(f"the model server has no {name} (fix: ollama pull {name})")
        return found

    async def about(self, name: str) -> tuple[str, int]:
        """Quantisation and trained context of a model; '' and 0 where the server does not say."""
        try:
            shown = await self._client.post("/api/show", {"model": name}, api.ModelInfo)
        except (ExecutionFailed, LocalError):
            return "", 0
        quantisation = (shown.details and shown.details.quantization_level) or ""
        lengths = [
            value
            for key, value in (shown.model_info or {}).items()
            if key.endswith(".context_length") and isinstance(value, int) and value > 0
        ]
        return quantisation[:16], min([*lengths, CONTEXT_MAX]) if lengths else 0

    async def in_memory(self, name: str, context: int | None = None) -> bool | None:
        """Whether a model is loaded, with this `context` if one is given; None where the server does not say."""
        try:
            loaded = await self._list("/api/ps")
        except ExecutionFailed:
            return None
        contexts = [model.context_length for model in loaded if model.model in (name, f"{name}:latest")]
        return any(context is None or one in (0, context) for one in contexts)

    async def load(self, name: str, context: int | None, *, embeds: bool = False) -> None:
        """Have the server load a model with the context that its sessions ask for. Cancelling aborts the load."""
        path, empty = ("/api/embed", "input") if embeds else ("/api/generate", "prompt")
        try:
            await self._client.post(path, api.load_request(name, context) | {empty: "", "stream": False}, dict)
        except LocalError as error:
            raise ExecutionFailed(error.message) from None

    async def _list(self, path: str) -> list[api.ListedModel]:
        response = await self._client.get(path)
        if not response.is_success:
            raise ExecutionFailed(f"the model server failed ({response.status_code}): GET {path}")
        async with self._client.errors_named():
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
    """Whether the server with this OpenAI-compatible API is an Ollama. Raises TransientError when it is down."""
    async with open_client(url, MODEL_LOOK_PATIENCE_S, "start it") as client:
        with suppress(ExecutionFailed):
            # A gateway of this network greets like Ollama too, but it cannot render a template.
            greeting = await client.get("/")
            return greeting.content == b"Ollama is running" and not (await client.get("/openapi.json")).is_success
    return False


def _digest(text: str | None) -> bytes:
    try:
        return bytes.fromhex((text or "").removeprefix("sha256:"))
    except ValueError:
        return b""


def _ms_since(started_s: float) -> int:
    return round(1000 * (trio.current_time() - started_s))

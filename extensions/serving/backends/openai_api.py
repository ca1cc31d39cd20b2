"""Requests and responses of OpenAI's API, as model servers implement it.

Each server omits some fields and adds its own. `test_server_quirks.py` has responses of
several of them.
"""

from __future__ import annotations

import re
import struct
from hashlib import sha256
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from ....protocol.causes import shortened
from ....protocol.chat_messages import chat_fields
from ....protocol.errors import CyxError, ExecutionFailed, PromptError, TransientError
from ....protocol.inference import InferTask, Penalties, TokenLogprob, TokenLogprobs
from ....protocol.limits.compute import CONTEXT_MAX, TOKEN_TEXT_MAX_BYTES
from ....protocol.limits.shared import MICRO

BUSY_STATUSES = 429, 503  # the server is at capacity or is loading its model
_SEEDS = 2**31
_OVERFLOW = re.compile(
    "context[ _](length|size|window)|maximum model length|max_model_len|too large to process", re.IGNORECASE
)
_REQUEST_FAULTS = re.compile(
    "too large to process|requires --jinja|Jinja Exception|Failed to parse (tool|message|input)"
    "|image input is not supported|failed to (load|decode|process) (image|inputs)|unknown format"
    "|error parsing tool call",
    re.IGNORECASE,
)
"""Errors that llama-server and Ollama report with status 500, although the request has caused them."""


class Token(msgspec.Struct):
    token: str
    logprob: float
    bytes: list[int] | None = None
    top_logprobs: list[Token] = []

    def as_pair(self) -> TokenLogprob:
        text = self.token.encode() if self.bytes is None else bytes(self.bytes)
        # A token that the output schema forbids is reported with the lowest possible float.
        return text[:TOKEN_TEXT_MAX_BYTES], min(0, max(-(2**53), round(MICRO * self.logprob)))


class Logprobs(msgspec.Struct):
    content: list[Token] | None = None


class ServerFunction(msgspec.Struct):
    name: str | None = None
    arguments: str | dict[str, Any] | None = None  # Ollama sends an object

    @property
    def arguments_text(self) -> str:
        return (
            msgspec.json.encode(self.arguments).decode() if isinstance(self.arguments, dict) else self.arguments or ""
        )


class ServerCall(msgspec.Struct):
    index: int | None = None
    id: str | None = None
    function: ServerFunction = msgspec.field(default_factory=ServerFunction)


class Delta(msgspec.Struct):
    content: str | None = None
    reasoning_content: str | None = None
    reasoning: str | None = None
    tool_calls: list[ServerCall] | None = None


class ServerChoice(msgspec.Struct):
    delta: Delta = msgspec.field(default_factory=Delta)
    text: str | None = None
    finish_reason: str | None = None
    logprobs: Logprobs | None = None
    token_ids: list[int] | None = None


class PromptDetails(msgspec.Struct):
    cached_tokens: int | None = None


class ServerUsage(msgspec.Struct):
    prompt_tokens: int = 0
    completion_tokens: int = 0
    prompt_tokens_details: PromptDetails | None = None


class PromptProgress(msgspec.Struct):
    processed: int = 0


class ServerProperties(msgspec.Struct):
    """The response to llama-server's /props."""

    chat_template: str = ""
    chat_template_caps: dict[str, Any] = {}
    modalities: dict[str, Any] = {}


class Chunk(msgspec.Struct):
    choices: list[ServerChoice] = []
    usage: ServerUsage | None = None
    prompt_progress: PromptProgress | None = None
    error: Any = None


class PromptLogprob(msgspec.Struct):
    logprob: float


class PromptLogprobs(msgspec.Struct):
    """The log-probabilities of each prompt token and its likeliest alternatives, by token id; None for the first."""

    prompt_logprobs: list[dict[str, PromptLogprob] | None]


class ScoredPrompt(msgspec.Struct):
    choices: Annotated[list[PromptLogprobs], Meta(min_length=1)]


class Tokens(msgspec.Struct):
    tokens: list[int]


class Text(msgspec.Struct):
    prompt: str


class Vector(msgspec.Struct):
    embedding: list[float]


class ServerEmbeddings(msgspec.Struct):
    data: Annotated[list[Vector], Meta(min_length=1)]
    usage: ServerUsage = msgspec.field(default_factory=ServerUsage)


class ServerInfo(msgspec.Struct):
    n_ctx: int | None = None


class ServerModel(msgspec.Struct):
    id: str
    max_model_len: int | None = None
    meta: ServerInfo | None = None


class ServerModels(msgspec.Struct):
    data: list[ServerModel]


def sampling_fields(task: InferTask, context: int) -> dict[str, Any]:
    """Return the sampling settings under the names of llama.cpp, which Ollama and LM Studio share.

    Every penalty is set, since a server would otherwise apply its own default or the model's. Unless the task has a
    window, penalties cover `context` tokens: Ollama documents -1 as the whole context, but it turns them all off.
    """
    penalties = task.penalties or Penalties()
    return {
        "temperature": task.temperature_micro / MICRO,
        "top_k": task.top_k,
        "top_p": task.top_p_ppm / MICRO,
        "min_p": task.min_p_ppm / MICRO,
        "frequency_penalty": penalties.frequency_micro / MICRO,
        "presence_penalty": penalties.presence_micro / MICRO,
        "repeat_penalty": penalties.repetition_micro / MICRO,
        "repeat_last_n": penalties.window or context,
    }


def request_of(task: InferTask, index: int, model: str) -> tuple[str, dict[str, Any]]:
    """Return the path and body of the request for one prompt."""
    digest = sha256(b"cyx/infer/server" + struct.pack("<2Q", task.seed, index)).digest()
    sampling = sampling_fields(task, CONTEXT_MAX)
    body: dict[str, Any] = {
        "model": model,
        **sampling,
        "repetition_penalty": sampling["repeat_penalty"],  # its name in vLLM and SGLang
        "max_tokens": task.num_predict,
        "seed": int.from_bytes(digest[:8], "little") % _SEEDS,
        "stream": True,
        "stream_options": {"include_usage": True, "continuous_usage_stats": True},
        "return_token_ids": True,  # vLLM
        "return_progress": True,  # llama-server
    }
    if task.salt:
        body["cache_salt"] = task.salt  # vLLM, SGLang
    if task.form:
        schema = {"name": "answer", "schema": msgspec.json.decode(task.form), "strict": True}
        body["response_format"] = {"type": "json_schema", "json_schema": schema}
    if task.logprobs is not None and not task.plain:
        body |= {"logprobs": True, "top_logprobs": task.logprobs}
    return "completions" if task.plain else "chat/completions", body | prompt_fields(task, index)


def prompt_fields(task: InferTask, index: int) -> dict[str, Any]:
    """Return the request fields that make up the model's input for one prompt."""
    if task.plain:
        return {"prompt": task.prompts[index]}
    fields = chat_fields(task, index)
    if isinstance(task.thinking, bool):  # templates use either of these two names
        fields["chat_template_kwargs"] = {"enable_thinking": task.thinking, "thinking": task.thinking}
    if task.effort:  # Servers pass either this field or the argument to the template.
        fields["reasoning_effort"] = task.effort
        fields.setdefault("chat_template_kwargs", {})["reasoning_effort"] = task.effort
    if not task.begun:
        return fields
    return fields | {"add_generation_prompt": False, "continue_final_message": True}


def chunk_logprobs(choice: ServerChoice, top_count: int | None) -> tuple[TokenLogprobs, ...]:
    """Return a chunk's log-probabilities with `top_count` alternatives per token, or none if `top_count` is None."""
    tokens = (choice.logprobs and choice.logprobs.content) or []
    if top_count is None:
        return ()
    return tuple((token.as_pair(), *(other.as_pair() for other in token.top_logprobs[:top_count])) for token in tokens)


def read_chunk(data: bytes, index: int) -> Chunk:
    chunk = msgspec.json.decode(data, type=Chunk)
    if chunk.error is not None:
        status = chunk.error.get("code") if isinstance(chunk.error, dict) else None
        # SGLang has already sent status 200, even for an invalid request.
        raise server_error(status if isinstance(status, int) else 500, msgspec.json.encode(chunk.error), index)
    return chunk


def server_error(status: int, body: bytes, index: int) -> CyxError:
    """Convert a server's error response to the exception that says whose fault it is."""
    text = " ".join(body.decode(errors="replace").split())
    detail = shortened(text.rpartition("Jinja Exception: ")[2], 200)
    if status in (400, 413, 422) or _REQUEST_FAULTS.search(text):
        return PromptError(
            f"the model server rejected the request: {detail}",
            field=f"task.prompts[{index}]",
            fix="shorten or change the prompt",
            is_too_long=bool(_OVERFLOW.search(text)),
        )
    if status in BUSY_STATUSES:
        return TransientError(f"the model server is busy or still loading its model: {detail}")
    return ExecutionFailed(f"the model server failed ({status}): {detail}")

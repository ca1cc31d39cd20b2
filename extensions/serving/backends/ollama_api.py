"""Requests and responses of Ollama's native API."""

from __future__ import annotations

import struct
from base64 import b64encode
from hashlib import sha256
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from ....executor.limits import MODEL_IDLE_MAX_S
from ....protocol.chat_messages import tool_definition
from ....protocol.inference import InferTask, Turn
from ....protocol.json_text import replace_lone_surrogates
from ....protocol.limits.compute import CONTEXT_MAX
from .openai_api import Delta, Logprobs, ServerCall, ServerChoice, Token, sampling_fields, server_error

_SEEDS = 2**31


class ChatMessage(msgspec.Struct):
    content: str = ""
    thinking: str = ""
    tool_calls: list[ServerCall] | None = None


class DebugInfo(msgspec.Struct):
    rendered_template: str = ""


class Completion(msgspec.Struct):
    """One line of /api/chat or /api/generate. Servers that imitate Ollama may leave the counts out."""

    response: str = ""
    thinking: str = ""
    message: ChatMessage = msgspec.field(default_factory=ChatMessage)
    logprobs: list[Token] | None = None
    done: bool = False
    done_reason: str | None = None
    prompt_eval_count: int | None = None
    eval_count: int | None = None
    debug_info: DebugInfo | None = msgspec.field(default=None, name="_debug_info")
    error: Any = None

    def as_choice(self) -> ServerChoice:
        """Convert this line to a choice in OpenAI's format."""
        delta = Delta(
            content=self.response or self.message.content,
            reasoning=self.thinking or self.message.thinking,
            tool_calls=self.message.tool_calls,
        )
        return ServerChoice(delta=delta, logprobs=Logprobs(self.logprobs))


class Embeddings(msgspec.Struct):
    embeddings: Annotated[list[list[float]], Meta(min_length=1)]
    prompt_eval_count: int = 0


class ListedModel(msgspec.Struct):
    model: str = ""
    digest: str | None = None
    size: int = 0  # bytes of the files in /api/tags
    context_length: int = 0  # in /api/ps only
    size_vram: int = 0  # in /api/ps only


class ModelList(msgspec.Struct):
    models: list[ListedModel] | None = None


class ModelDetails(msgspec.Struct):
    quantization_level: str | None = None


class ModelInfo(msgspec.Struct):
    details: ModelDetails | None = None
    capabilities: list[str] | None = None
    model_info: dict[str, Any] | None = None


def read_completion(line: bytes, index: int) -> Completion:
    """Decode one line of a streamed response, raising the error that it reports, if any."""
    part = msgspec.json.decode(replace_lone_surrogates(line), type=Completion)
    if part.error:
        raise server_error(400 if exceeds_context(part.error) else 500, str(part.error).encode(), index)
    return part


def exceeds_context(error: object) -> bool:
    return "exceeds the context length" in str(error)


def load_request(model: str, num_ctx: int | None, *, embeds: bool = False) -> dict[str, Any]:
    """Return the request fields that decide how a model is loaded. Ollama reloads it whenever they change."""
    request = {"model": model, "keep_alive": MODEL_IDLE_MAX_S, "options": {"num_ctx": num_ctx} if num_ctx else {}}
    # By default Ollama forgets the start of the context when a response fills it.
    return request if embeds else request | {"shift": False}


def chat_message(turn: Turn) -> dict[str, Any]:
    """Return a turn as a message of /api/chat. Ollama puts its images before its text."""
    fields = {
        "thinking": turn.reasoning,
        "images": [b64encode(image.data).decode() for image in turn.images or ()],
        "tool_calls": [
            {"id": call.id, "function": {"name": call.name, "arguments": msgspec.json.decode(call.arguments)}}
            for call in turn.calls or ()
        ],
        "tool_call_id": turn.call_id,
        "tool_name": turn.name,
    }
    return {"role": turn.role, "content": turn.text} | {name: value for name, value in fields.items() if value}


def completion_request(task: InferTask, index: int, model: str, num_ctx: int | None) -> dict[str, Any]:
    """Build a request without its prompt.

    Every sampling option is set, because otherwise the Modelfile's would apply.
    """
    digest = sha256(b"cyx/infer/ollama" + struct.pack("<2Q", task.seed, index)).digest()
    # By default Ollama drops old turns that do not fit.
    request = load_request(model, num_ctx) | {"stream": True, "truncate": False}
    request["options"] |= {
        **sampling_fields(task, num_ctx or CONTEXT_MAX),
        "num_predict": task.num_predict,
        "seed": int.from_bytes(digest[:8], "little") % _SEEDS,
    }
    if task.tools:
        request["tools"] = [tool_definition(tool) for tool in task.tools]
    if task.form:
        request["format"] = msgspec.json.decode(task.form)
    # Reasoning models think by default, and other models refuse `true`. Reasoning would break structured output.
    if task.thinking is False or task.form:
        request["think"] = False
    elif task.effort:
        request["think"] = task.effort
    if task.logprobs is not None:
        request |= {"logprobs": True, "top_logprobs": task.logprobs}
    return request

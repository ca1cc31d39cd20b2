"""The words of OpenAI's API as model servers speak it: what is asked, and what comes back.

Each make leaves other things out, and adds its own. `tests/unit/executor/backends/test_makes.py` has what some of them
say.
"""

from __future__ import annotations

import struct
from hashlib import sha256
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from ...protocol.causes import shortened
from ...protocol.errors import CyxError, ExecutionFailed, LocalError, TransientError
from ...protocol.inference import InferTask, Likely, Odds, Penalties
from ...protocol.limits.compute import CONTEXT_MAX, TOKEN_TEXT_MAX_BYTES
from ...protocol.limits.shared import MICRO

BUSY = 429, 503  # what a server says that has no room for a prompt just now, or loads its model
_SEEDS = 2**31
_THOUGHTS = "<think>\n", "\n</think>\n\n"
"""Around what a server tells apart from the answer, as the model has written it."""


class Token(msgspec.Struct):
    token: str
    logprob: float
    bytes: list[int] | None = None
    top_logprobs: list[Token] = []

    def likely(self) -> Likely:
        text = self.token.encode() if self.bytes is None else bytes(self.bytes)
        # what a form forbids has the least number that a float can be
        return text[:TOKEN_TEXT_MAX_BYTES], min(0, max(-(2**53), round(MICRO * self.logprob)))


class Logprobs(msgspec.Struct):
    content: list[Token] | None = None


class Delta(msgspec.Struct):
    content: str | None = None
    reasoning_content: str | None = None
    reasoning: str | None = None


class ServerChoice(msgspec.Struct):
    delta: Delta = msgspec.field(default_factory=Delta)
    text: str | None = None
    finish_reason: str | None = None
    logprobs: Logprobs | None = None
    token_ids: list[int] | None = None


class ServerUsage(msgspec.Struct):
    prompt_tokens: int = 0
    completion_tokens: int = 0


class Chunk(msgspec.Struct):
    choices: list[ServerChoice] = []
    usage: ServerUsage | None = None
    error: Any = None


class PromptLogprob(msgspec.Struct):
    logprob: float


class PromptLogprobs(msgspec.Struct):
    """For each token that was read, by its number, how likely it was, and the likeliest ones; None for the first."""

    prompt_logprobs: list[dict[str, PromptLogprob] | None]


class Readings(msgspec.Struct):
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


def request_of(task: InferTask, index: int, model: str) -> tuple[str, dict[str, Any]]:
    """Path and body of one prompt."""
    digest = sha256(b"cyx/infer/server" + struct.pack("<2Q", task.seed, index)).digest()
    penalties = task.penalties or Penalties()
    repetition = penalties.repetition_micro / MICRO
    body: dict[str, Any] = {
        "model": model,
        "temperature": task.temperature_micro / MICRO,
        "top_k": task.top_k,
        "top_p": task.top_p_ppm / MICRO,
        "min_p": task.min_p_ppm / MICRO,
        # what is left out, vLLM and SGLang take from the model's generation_config.json, and others from their settings
        "frequency_penalty": penalties.frequency_micro / MICRO,
        "presence_penalty": penalties.presence_micro / MICRO,
        "repetition_penalty": repetition,  # vLLM, SGLang
        "repeat_penalty": repetition,  # llama-server, LM Studio
        "repeat_last_n": penalties.window or CONTEXT_MAX,
        "max_tokens": task.num_predict,
        "seed": int.from_bytes(digest[:8], "little") % _SEEDS,
        "stream": True,
        "stream_options": {"include_usage": True, "continuous_usage_stats": True},
        "return_token_ids": True,  # vLLM
    }
    if task.salt:
        body["cache_salt"] = task.salt  # vLLM, SGLang
    if task.form:
        schema = {"name": "answer", "schema": msgspec.json.decode(task.form), "strict": True}
        body["response_format"] = {"type": "json_schema", "json_schema": schema}
    if task.logprobs is not None and not task.plain:
        body |= {"logprobs": True, "top_logprobs": task.logprobs}
    return "completions" if task.plain else "chat/completions", body | words_of(task, index)


def words_of(task: InferTask, index: int) -> dict[str, Any]:
    """All that is read for one prompt."""
    if task.plain:
        return {"prompt": task.prompts[index]}
    messages = [{"role": turn.role, "content": turn.text} for turn in task.dialogue(index)]
    words: dict[str, Any] = {"messages": messages}
    if isinstance(task.thinking, bool):  # templates have two names for it
        words["chat_template_kwargs"] = {"enable_thinking": task.thinking, "thinking": task.thinking}
    if not task.begun:
        return words
    messages.append({"role": "assistant", "content": task.begun})
    return words | {"add_generation_prompt": False, "continue_final_message": True}


def text_of(choice: ServerChoice, thinks: bool) -> tuple[str, bool]:
    """What a part adds to the answer, and whether thoughts go on after it."""
    thought = choice.delta.reasoning_content or choice.delta.reasoning or ""
    text = choice.delta.content or choice.text or ""
    if thought:
        thought = thought if thinks else _THOUGHTS[0] + thought
    if text and (thinks or thought):
        text = _THOUGHTS[1] + text
    return thought + text, not text and (thinks or bool(thought))


def odds_of(choice: ServerChoice, most: int | None) -> tuple[Odds, ...]:
    """How likely its tokens were, each with `most` of the likeliest; None: nobody asked."""
    tokens = (choice.logprobs and choice.logprobs.content) or []
    if most is None:
        return ()
    return tuple((one.likely(), *(other.likely() for other in one.top_logprobs[:most])) for one in tokens)


def read_chunk(data: bytes, index: int) -> Chunk:
    chunk = msgspec.json.decode(data, type=Chunk)
    if chunk.error is not None:
        status = chunk.error.get("code") if isinstance(chunk.error, dict) else None
        # SGLang's answer is 200 by then, whatever was asked
        raise refusal_of(status if isinstance(status, int) else 500, msgspec.json.encode(chunk.error), index)
    return chunk


def refusal_of(status: int, body: bytes, index: int) -> CyxError:
    """Whose fault it is that a prompt was not answered."""
    said = shortened(" ".join(body.decode(errors="replace").split()), 200)
    # llama-server says 500 to a text that is too long for a vector, if it is longer than a batch, too
    if status in (400, 413, 422) or "too large to process" in said:
        fix = "shorten or change the prompt"
        return LocalError(f"the model server rejected the request: {said}", field=f"task.prompts[{index}]", fix=fix)
    if status in BUSY:
        return TransientError(f"the model server is busy or still loading its model: {said}")
    return ExecutionFailed(f"the model server failed ({status}): {said}")

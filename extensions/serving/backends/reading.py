"""Verifies another server's response by scoring it on a server that reports token ids, such as vLLM.

The server returns the probability of each token, and `likelihood.py` decides whether the model could have generated
them. Juries cannot use this check, because only its operator knows a server's weights and precision.
"""

from __future__ import annotations

from typing import Any, Protocol, TypeVar

import numpy as np

from ....protocol.errors import ExecutionFailed, LocalError
from ....protocol.inference import Generated, InferenceCheck, InferTask
from ....protocol.language_model import EXCESS_MAX_PPM, ModelManifest
from ....protocol.limits.shared import MICRO
from .likelihood import excess
from .openai_api import ScoredPrompt, Text, Tokens, prompt_fields

T = TypeVar("T")
_TOP_LOGPROBS = 20  # vLLM's default maximum
_SUFFIX_TOKENS = 32
_SPECIAL_TOKENS_MAX_CHARS = 64


class Server(Protocol):
    """A model server that answers JSON requests."""

    async def post(self, path: str, body: dict[str, Any], response_type: type[T], index: int = 0) -> T: ...


async def template_suffix(server: Server, model: str) -> tuple[int, ...]:
    """Return the last tokens of a rendered test dialogue, which identify the tokenizer and the chat template.

    The start is left out because some templates put today's date there. The result is empty if the server cannot
    tokenize. Raises TransientError if it is down.
    """
    messages = [{"role": "user", "content": " ".join(["Hello"] * _SUFFIX_TOKENS)}]
    try:
        response = await server.post("/tokenize", {"model": model, "messages": messages}, Tokens)
    except (LocalError, ExecutionFailed):
        return ()
    return tuple(response.tokens[-_SUFFIX_TOKENS:])


async def check(server: Server, model: ModelManifest, task: InferTask, claim: Generated) -> InferenceCheck:
    """Check whether the model could have generated a response.

    Raises LocalError if the task has penalties, an output schema, tools or images, which scoring cannot apply.
    """
    obstacles = {"form": task.form, "penalties": task.penalties, "tools": task.uses_tools, "images": task.images}
    if field := next((f"task.{name}" for name, value in obstacles.items() if value), ""):
        raise LocalError(
            "makes the response unverifiable on a model server",
            field=field,
            fix="verify a response that was generated without it",
        )
    prompt = (
        await server.post("/tokenize", {"model": model.name} | prompt_fields(task, claim.prompt_index), Tokens)
    ).tokens
    if claim.prompt_tokens != len(prompt):
        return _invalid(f"prompt_tokens: claims {claim.prompt_tokens}, but the prompt has {len(prompt)}")
    if not 1 <= len(claim.tokens) <= min(task.num_predict, model.context_length - len(prompt)):
        return _invalid(f"tokens: {len(claim.tokens)} is not a possible number of output tokens")
    # Leave space for one output token, without which the server refuses the request.
    all_tokens = [*prompt, *claim.tokens][: model.context_length - 1]
    request = {"prompt": all_tokens, "max_tokens": 1, "temperature": 0, "prompt_logprobs": _TOP_LOGPROBS}
    try:
        decoded_text = (await server.post("/detokenize", {"model": model.name, "tokens": claim.tokens}, Text)).prompt
        prompt_logprobs = (
            (await server.post("completions", {"model": model.name} | request, ScoredPrompt)).choices[0].prompt_logprobs
        )
    except LocalError as error:
        return _invalid(f"tokens: {error}")
    endings = (task.stop or ()) if claim.stop_reason == "stop_sequence" else ("",)
    if not any(text_matches(claim.reasoning + claim.text + ending, decoded_text) for ending in endings):
        return _invalid("text: does not match the decoded tokens")
    positions = [(logprobs or {}, str(token)) for token, logprobs in zip(all_tokens, prompt_logprobs, strict=False)][
        len(prompt) :
    ]
    if len(prompt_logprobs) != len(all_tokens) or any(token not in logprobs for logprobs, token in positions):
        raise ExecutionFailed("the model server does not return logprobs")
    if not positions:  # one token filled the context
        return InferenceCheck(True, 0, "", b"")
    # A position has one extra entry if its token is not among the likeliest.
    width = min(len(logprobs) for logprobs, _ in positions)
    top_logprobs = np.array(
        [sorted((entry.logprob for entry in logprobs.values()), reverse=True)[:width] for logprobs, _ in positions]
    )
    chosen_logprobs = np.array([logprobs[token].logprob for logprobs, token in positions])
    ratio = excess(top_logprobs, chosen_logprobs, task.temperature_micro / MICRO, task.top_k)
    reason = (
        f"tokens: are too unlikely under this model ({ratio:.3g} times the limit of the log-likelihood check)"
        if ratio > 1
        else ""
    )
    return InferenceCheck(not reason, 0, reason, b"", min(EXCESS_MAX_PPM, round(ratio * MICRO)))


def text_matches(claimed: str, text: str) -> bool:
    """Return whether a server could have reported the decoded tokens `text` as `claimed`.

    Servers drop special tokens, and change the white space around reasoning.
    """
    claimed_chars = "".join(claimed.replace("<think>", "").replace("</think>", "").split())
    decoded_chars = "".join(text.split())
    remaining = iter(decoded_chars)
    return len(decoded_chars) - len(claimed_chars) <= _SPECIAL_TOKENS_MAX_CHARS and all(
        char in remaining for char in claimed_chars
    )


def _invalid(reason: str) -> InferenceCheck:
    return InferenceCheck(False, 0, reason, b"", EXCESS_MAX_PPM)

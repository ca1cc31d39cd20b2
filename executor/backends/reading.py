"""Judging what another server has written: one that tells its tokens (vLLM) reads the answer once.

It tells how likely each token was to it, and `surprise.py` says whether the model could have written that. No jury can
do so: which weights a server has, and in what precision, is its operator's word.
"""

from __future__ import annotations

from typing import Any, Protocol, TypeVar

import numpy as np

from ...protocol.errors import ExecutionFailed, LocalError
from ...protocol.inference import Generated, InferenceCheck, InferTask
from ...protocol.limits.shared import MICRO
from ..text.model import EXCESS_MAX_PPM, ModelManifest
from .likelihood import excess
from .openai_api import Readings, Text, Tokens, words_of

T = TypeVar("T")
_LIKELIEST = 20  # the most that vLLM tells, unless its operator wants otherwise
_FRAME = 32
_MARKS_MAX_CHARS = 64


class Server(Protocol):
    """What reads."""

    async def ask(self, path: str, body: dict[str, Any], answer: type[T], index: int = 0) -> T: ...


async def framing_of(server: Server, model: str) -> tuple[int, ...]:
    """The end of a dialogue as the model reads it: the last tokens of a long turn, and all that its template puts after
    that. Some templates write today's date in front. Empty where the server does not tell. Raises TransientError."""
    messages = [{"role": "user", "content": " ".join(["Hello"] * _FRAME)}]
    try:
        told = await server.ask("/tokenize", {"model": model, "messages": messages}, Tokens)
    except (LocalError, ExecutionFailed):
        return ()
    return tuple(told.tokens[-_FRAME:])


async def check(server: Server, model: ModelManifest, task: InferTask, claim: Generated) -> InferenceCheck:
    """What the model thinks of an answer. Raises LocalError for a task that changes what the model says."""
    if task.penalties is not None or task.form:
        field = "task.form" if task.form else "task.penalties"
        raise LocalError(
            "makes the response unverifiable on a model server",
            field=field,
            fix="verify a response that was generated without it",
        )
    prompt = (await server.ask("/tokenize", {"model": model.name} | words_of(task, claim.prompt_index), Tokens)).tokens
    if claim.prompt_tokens != len(prompt):
        return _false(f"prompt_tokens: claims {claim.prompt_tokens}, but the prompt has {len(prompt)}")
    if not 1 <= len(claim.tokens) <= min(task.num_predict, model.context_length - len(prompt)):
        return _false(f"tokens: {len(claim.tokens)} is not a possible number of output tokens")
    # one more is to be written, or the server would not answer
    whole = [*prompt, *claim.tokens][: model.context_length - 1]
    asked = {"prompt": whole, "max_tokens": 1, "temperature": 0, "prompt_logprobs": _LIKELIEST}
    try:
        said = (await server.ask("/detokenize", {"model": model.name, "tokens": claim.tokens}, Text)).prompt
        read = (await server.ask("completions", {"model": model.name} | asked, Readings)).choices[0].prompt_logprobs
    except LocalError as error:
        return _false(f"tokens: {error}")
    if not is_said(claim.text, said):
        return _false("text: does not match the decoded tokens")
    places = [(told or {}, str(token)) for token, told in zip(whole, read, strict=False)][len(prompt) :]
    if len(read) != len(whole) or any(token not in told for told, token in places):
        raise ExecutionFailed("the model server does not return logprobs")
    if not places:  # one token filled the context
        return InferenceCheck(True, 0, "", b"")
    width = min(len(told) for told, _ in places)  # one more is told where the token was none of the likeliest
    likeliest = np.array([sorted((one.logprob for one in told.values()), reverse=True)[:width] for told, _ in places])
    chosen = np.array([told[token].logprob for told, token in places])
    share = excess(likeliest, chosen, task.temperature_micro / MICRO, task.top_k)
    reason = (
        f"tokens: are too unlikely under this model ({share:.3g} times the limit of the log-likelihood check)"
        if share > 1
        else ""
    )
    return InferenceCheck(not reason, 0, reason, b"", min(EXCESS_MAX_PPM, round(share * MICRO)))


def is_said(claimed: str, text: str) -> bool:
    """Whether a server would tell `text`, which its tokens spell, as `claimed`: it leaves out marks, and moves spaces
    around thoughts."""
    heard = "".join(claimed.replace("<think>", "").replace("</think>", "").split())
    spelled = "".join(text.split())
    rest = iter(spelled)
    return len(spelled) - len(heard) <= _MARKS_MAX_CHARS and all(one in rest for one in heard)


def _false(reason: str) -> InferenceCheck:
    return InferenceCheck(False, 0, reason, b"", EXCESS_MAX_PPM)

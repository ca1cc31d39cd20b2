"""Token log-probabilities in the format of OpenAI and Ollama, aligned with the response's text."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from ...extensions.serving.router.response_stream import CompletedResponse
from ...protocol.errors import LocalError
from ...protocol.inference import TokenLogprobs
from ...protocol.limits.compute import TOP_LOGPROBS_MAX
from ...protocol.limits.shared import MICRO


def parse_logprobs(enabled: bool, top_count: int | None) -> int | None:
    """Convert a request's `logprobs` and `top_logprobs` to the task's `logprobs`.

    The result is the number of alternatives per token, or None if log-probabilities are off. Raises LocalError.
    """
    if not 0 <= (top_count or 0) <= TOP_LOGPROBS_MAX:
        raise LocalError(f"is {top_count}", field="top_logprobs", fix=f"from 0 to {TOP_LOGPROBS_MAX}")
    if top_count and not enabled:
        raise LocalError("requires logprobs", field="top_logprobs", fix="send logprobs: true with it")
    return top_count or 0 if enabled else None


class LogprobAligner:
    """Pairs streamed text with its tokens' log-probabilities, skipping tokens without text such as the end token."""

    def __init__(self, logprobs: Sequence[TokenLogprobs]) -> None:
        """Read from `logprobs`, which may keep growing as long as it stays ahead of the text."""
        self._logprobs = logprobs
        self._next = 0
        self._unmatched_bytes = 0

    def advance(self, text: str) -> list[TokenLogprobs]:
        """Consume the next piece of text, and return the log-probabilities of the tokens that end in it."""
        self._unmatched_bytes += len(text.encode(errors="replace"))
        aligned = list[TokenLogprobs]()
        while self._next < len(self._logprobs):
            size = len(self._logprobs[self._next][0][0])
            if size > self._unmatched_bytes:
                break
            if size:
                aligned.append(self._logprobs[self._next])
            self._next += 1
            self._unmatched_bytes -= size
        return aligned


def response_logprobs(response: CompletedResponse) -> list[TokenLogprobs]:
    """Return the log-probabilities of the tokens in a complete response's text."""
    return LogprobAligner(response.logprobs).advance(response.text)


def logprob_entries(logprobs: Sequence[TokenLogprobs]) -> list[dict[str, Any]]:
    """Return one JSON entry for each token, with the most likely alternatives at its position."""
    return [
        {**_entry(chosen), "top_logprobs": [_entry(alternative) for alternative in alternatives]}
        for chosen, *alternatives in logprobs
    ]


def _entry(token: tuple[bytes, int]) -> dict[str, Any]:
    text, logprob_micro = token
    return {"token": text.decode(errors="replace"), "logprob": logprob_micro / MICRO, "bytes": list(text)}

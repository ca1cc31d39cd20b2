"""How likely each token of an answer was, as OpenAI and Ollama write it, beside the text that the tokens make."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from ...protocol.errors import LocalError
from ...protocol.inference import Odds
from ...protocol.limits.compute import LIKELIEST_MAX
from ...protocol.limits.shared import MICRO
from ..routing.response_stream import CompletedResponse


def wanted(told: bool, likeliest: int | None) -> int | None:
    """`logprobs` of a task, by what most dialects call `logprobs` and `top_logprobs`. Raises LocalError."""
    if not 0 <= (likeliest or 0) <= LIKELIEST_MAX:
        raise LocalError(f"is {likeliest}", field="top_logprobs", fix=f"from 0 to {LIKELIEST_MAX}")
    if likeliest and not told:
        raise LocalError("requires logprobs", field="top_logprobs", fix="send logprobs: true with it")
    return likeliest or 0 if told else None


class Margin:
    """Gives out the odds of an answer beside its text. Tokens that add no text, as the last one, are left out."""

    def __init__(self, logprobs: Sequence[Odds]) -> None:
        """`logprobs` may grow, as long as it is ahead of the text."""
        self._logprobs = logprobs
        self._next = 0
        self._ahead = 0

    def beside(self, text: str) -> list[Odds]:
        """Of the tokens that end in this text, which goes on from the last one."""
        self._ahead += len(text.encode(errors="replace"))
        found = list[Odds]()
        while self._next < len(self._logprobs) and (size := len(self._logprobs[self._next][0][0])) <= self._ahead:
            if size:
                found.append(self._logprobs[self._next])
            self._next, self._ahead = self._next + 1, self._ahead - size
        return found


def beside(said: CompletedResponse) -> list[Odds]:
    """Of a whole answer."""
    return Margin(said.logprobs).beside(said.text)


def entries(logprobs: Sequence[Odds]) -> list[dict[str, Any]]:
    """One for each token, with the likeliest at its place."""
    return [{**_entry(chosen), "top_logprobs": [_entry(one) for one in likeliest]} for chosen, *likeliest in logprobs]


def _entry(likely: tuple[bytes, int]) -> dict[str, Any]:
    text, micro = likely
    return {"token": text.decode(errors="replace"), "logprob": micro / MICRO, "bytes": list(text)}

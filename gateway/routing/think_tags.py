"""Separates reasoning from a response that carries it between tags, as some model servers do."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

_OPEN = "<think>"
_CLOSE = "</think>"


@dataclass(slots=True)
class ThinkTagParser:
    """Splits streamed text into reasoning and answer. Only a block at the very start counts as reasoning."""

    state: Literal["start", "opened", "reasoning", "closed", "answer"] = "start"
    _buffer: str = ""

    def feed(self, text: str, *, last: bool = False) -> tuple[str, str]:
        """Add text, and return the reasoning and the answer that are now certain, without the space around tags."""
        text = self._buffer + text
        self._buffer = reasoning = ""
        if self.state == "start":
            if text.lstrip().startswith(_OPEN):
                text = text.lstrip().removeprefix(_OPEN)
                self.state = "opened"
            elif _OPEN.startswith(text.lstrip()) and not last:
                self._buffer = text
                return "", ""
            else:
                self.state = "answer"
        if self.state == "opened" and (text := text.lstrip()):
            self.state = "reasoning"
        if self.state == "reasoning":
            reasoning, close_tag, answer = text.partition(_CLOSE)
            if not close_tag:
                reasoning = text[: len(text) - (0 if last else partial_match_length(text, _CLOSE))].rstrip()
                self._buffer = text[len(reasoning) :]
                return reasoning, ""
            text = answer
            self.state = "closed"
        if self.state == "closed" and (text := text.lstrip()):
            self.state = "answer"
        return reasoning.rstrip(), text


def partial_match_length(text: str, sequence: str) -> int:
    """Return the length of the longest suffix of `text` that is a proper prefix of `sequence`."""
    max_length = min(len(text), len(sequence) - 1)
    return next((count for count in range(max_length, 0, -1) if text.endswith(sequence[:count])), 0)

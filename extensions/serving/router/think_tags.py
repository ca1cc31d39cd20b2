"""Separates reasoning from a response that carries it between tags, as some model servers do."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from ....protocol.stop_sequences import THINK_CLOSE, THINK_OPEN, partial_match_length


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
            if text.lstrip().startswith(THINK_OPEN):
                text = text.lstrip().removeprefix(THINK_OPEN)
                self.state = "opened"
            elif THINK_OPEN.startswith(text.lstrip()) and not last:
                self._buffer = text
                return "", ""
            else:
                self.state = "answer"
        if self.state == "opened" and (text := text.lstrip()):
            self.state = "reasoning"
        if self.state == "reasoning":
            reasoning, close_tag, answer = text.partition(THINK_CLOSE)
            if not close_tag:
                reasoning = text[: len(text) - (0 if last else partial_match_length(text, THINK_CLOSE))].rstrip()
                self._buffer = text[len(reasoning) :]
                return reasoning, ""
            text = answer
            self.state = "closed"
        if self.state == "closed" and (text := text.lstrip()):
            self.state = "answer"
        return reasoning.rstrip(), text

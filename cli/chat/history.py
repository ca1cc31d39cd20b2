"""Keeps the turns of a chat, and drops the oldest ones when the model's context is full."""

from __future__ import annotations

from dataclasses import dataclass, field

from ...protocol.inference import Turn
from ...protocol.limits.compute import DIALOGUE_MAX_BYTES, FRAMING_TOKENS_MAX, TURN_TOKENS_MAX, TURNS_MAX


@dataclass(slots=True)
class ChatHistory:
    """The earlier turns of a chat.

    `context` is the model's context length, and `answer` the maximum length of a response, both in tokens.
    """

    system: str
    context: int
    answer: int
    turns: list[Turn] = field(default_factory=list)

    def turns_before(self, prompt: str) -> tuple[Turn, ...]:
        """Drop the oldest turns until the rest fits into the context with `prompt`, and return the rest."""
        # A token is at least one byte long, so counting bytes never underestimates the tokens.
        available_bytes = min(DIALOGUE_MAX_BYTES, self.context - self.answer - FRAMING_TOKENS_MAX)
        available_bytes -= len(self.system.encode()) + len(prompt.encode())
        while self.turns and (self._size() > available_bytes or len(self.turns) > TURNS_MAX):
            del self.turns[:2]
        return tuple(self.turns)

    def add(self, prompt: str, answer: str) -> None:
        """Append a prompt and its response."""
        self.turns += Turn("user", prompt), Turn("assistant", answer.strip())

    def _size(self) -> int:
        return sum(len(turn.text.encode()) + TURN_TOKENS_MAX for turn in self.turns)

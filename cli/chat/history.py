"""What was said before, as far as the model's context has room for it: the oldest turns are forgotten first."""

from __future__ import annotations

from dataclasses import dataclass, field

from ...protocol.inference import Turn
from ...protocol.limits.compute import DIALOGUE_MAX_BYTES, FRAMING_TOKENS_MAX, TURN_TOKENS_MAX, TURNS_MAX


@dataclass(slots=True)
class ChatHistory:
    """`context` and `answer` are tokens: of the model, and of the longest answer."""

    system: str
    context: int
    answer: int
    turns: list[Turn] = field(default_factory=list)

    def before(self, prompt: str) -> tuple[Turn, ...]:
        """The turns before this prompt."""
        # a token has a byte at least
        room = min(DIALOGUE_MAX_BYTES, self.context - self.answer - FRAMING_TOKENS_MAX)
        room -= len(self.system.encode()) + len(prompt.encode())
        while self.turns and (self._size() > room or len(self.turns) > TURNS_MAX):
            del self.turns[:2]
        return tuple(self.turns)

    def add(self, prompt: str, answer: str) -> None:
        """One more prompt, and what came of it."""
        self.turns += Turn("user", prompt), Turn("assistant", answer.strip())

    def _size(self) -> int:
        return sum(len(turn.text.encode()) + TURN_TOKENS_MAX for turn in self.turns)

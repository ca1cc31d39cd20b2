"""Ends a response at its first stop sequence. Each backend passes its text through this, and so does each verifier.

Text that may be the start of a sequence is held back until the next text decides. With the sequence "END":

    feed("The E")  returns "The "
    feed("N")      returns ""
    feed("D of")   returns "", and `match` is "END". The worker generates no further token.

Stop sequences apply only to the answer. Reasoning that a model writes between tags passes unchanged.
"""

from __future__ import annotations

from typing import Literal

from .inference import InferTask

THINK_OPEN = "<think>"
THINK_CLOSE = "</think>"


def partial_match_length(text: str, sequence: str) -> int:
    """Return the length of the longest suffix of `text` that is a proper prefix of `sequence`."""
    max_length = min(len(text), len(sequence) - 1)
    return next((count for count in range(max_length, 0, -1) if text.endswith(sequence[:count])), 0)


class StopFilter:
    """Cuts one response's text before a stop sequence. The result does not depend on how the text is split."""

    def __init__(self, task: InferTask) -> None:
        self.match = ""  # The sequence that has ended the response.
        self._sequences = task.stop or ()
        self._held = ""
        self._state: Literal["start", "reasoning", "closed", "answer"] = "answer" if task.plain else "start"

    def feed(self, text: str, *, last: bool = False) -> str:
        """Add the next text, and return what is now certain to come before any stop sequence."""
        if not self._sequences:
            return text
        if self.match:
            return ""
        self._held += text
        reasoning = self._pass_reasoning(last=last)
        return reasoning + self._pass_answer(last=last) if self._state == "answer" else reasoning

    def _pass_reasoning(self, *, last: bool) -> str:
        """Release a block of reasoning at the response's very start, with the white space that follows it."""
        passed = ""
        if self._state == "start":
            opening = self._held.lstrip()
            if opening.startswith(THINK_OPEN):
                self._state = "reasoning"
            elif last or not THINK_OPEN.startswith(opening):
                self._state = "answer"
        if self._state == "reasoning":
            if (start := self._held.find(THINK_CLOSE)) < 0:
                return self._release(len(self._held) - (0 if last else partial_match_length(self._held, THINK_CLOSE)))
            passed = self._release(start + len(THINK_CLOSE))
            self._state = "closed"
        if self._state == "closed":
            passed += self._release(len(self._held) - len(self._held.lstrip()))
            self._state = "answer" if self._held else "closed"
        return passed

    def _pass_answer(self, *, last: bool) -> str:
        held = self._held
        starts = {sequence: held.find(sequence) for sequence in self._sequences}
        if matches := [(start + len(sequence), start, sequence) for sequence, start in starts.items() if start >= 0]:
            _, start, self.match = min(matches)  # the first to end
            return self._release(start)
        undecided = 0 if last else max(partial_match_length(held, sequence) for sequence in self._sequences)
        return self._release(len(held) - undecided)

    def _release(self, count: int) -> str:
        text = self._held[:count]
        self._held = self._held[count:]
        return text

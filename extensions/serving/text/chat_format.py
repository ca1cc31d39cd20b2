"""A chat template reduced to the fixed texts between its messages, so that it can be applied without Jinja.

Nodes of release 0.4 cannot run Jinja. An exported model carries this format in its GGUF file, so that it gets the
prompts that it was trained on from them too.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from ....protocol.inference import Turn


class ChatFormat(msgspec.Struct, frozen=True, kw_only=True):
    """The texts around messages. They leave out the BOS token, which the tokenizer adds."""

    start: str  # before the first question, if there is no system prompt
    before_system: str
    after_system: str  # up to the question that follows it
    before_answer: str  # from a question to its answer, in earlier turns
    after_answer: str  # up to the next question
    prompt: str  # after the last question
    system_is_last: bool = False  # Mistral has the system prompt before the last question, and not before the first
    trims: bool = False  # whether white space around a message is removed

    def render(self, dialogue: Sequence[Turn]) -> str:
        """Return the prompt for the response to `dialogue`. Consecutive messages of one role are joined."""
        system: list[str] = []
        turns: list[list[str]] = [[]]  # questions and answers alternate
        for turn in dialogue:
            text = turn.text.strip() if self.trims else turn.text
            if turn.role == "system":
                system.append(text)
                continue
            if (turn.role == "user") != bool(len(turns) % 2):
                turns.append([])
            turns[-1].append(text)
        messages = ["\n\n".join(parts) for parts in turns] + [""] * (1 - len(turns) % 2)
        start = self.start
        if system:
            start = self.before_system
            system_index = -1 if self.system_is_last else 0
            messages[system_index] = "\n\n".join(system) + self.after_system + messages[system_index]
        separators = (self.before_answer, self.after_answer)
        history = "".join(text + separators[index % 2] for index, text in enumerate(messages[:-1]))
        return start + history + messages[-1] + self.prompt

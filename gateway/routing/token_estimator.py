"""How many tokens a dialogue has, before anybody reads it: by what nodes have counted in earlier ones."""

from __future__ import annotations

from dataclasses import dataclass, field

from ...protocol.inference import InferTask

ASSUMED = (4, 1)  # bytes and tokens, of a model that nobody has asked yet


@dataclass(slots=True)
class TokenEstimator:
    """Bytes and tokens by model."""

    _counted: dict[bytes, tuple[int, int]] = field(default_factory=dict)

    def learn(self, model: bytes, task: InferTask, tokens: int) -> None:
        """A node has counted `tokens` in what it read."""
        size, before = self._counted.get(model, (0, 0))
        self._counted[model] = size + _size(task), before + tokens

    def measure(self, model: bytes, task: InferTask) -> int:
        """As many as there probably are."""
        size, tokens = self._counted.get(model, ASSUMED)
        return max(1, round(_size(task) * tokens / size))


def _size(task: InferTask) -> int:
    texts = (turn.text for turn in task.dialogue(0))
    return sum(len(text.encode()) for text in (*texts, task.begun))

"""Estimates a dialogue's token count without a tokenizer, from the counts that nodes reported earlier."""

from __future__ import annotations

from dataclasses import dataclass, field

from ...protocol.inference import InferTask

DEFAULT_RATIO = (4, 1)  # (bytes, tokens) for a model without earlier requests


@dataclass(slots=True)
class TokenEstimator:
    """Tracks each model's ratio of prompt bytes to tokens."""

    _totals: dict[bytes, tuple[int, int]] = field(default_factory=dict)

    def record(self, model: bytes, task: InferTask, tokens: int) -> None:
        """Record that a node counted `tokens` in the task's prompt. Prompts with images are left out."""
        if task.images or not tokens:
            return
        size, total_tokens = self._totals.get(model, (0, 0))
        self._totals[model] = size + prompt_bytes(task), total_tokens + tokens

    def estimate(self, model: bytes, task: InferTask, image_tokens: int = 0) -> int:
        """Return the estimated number of tokens in the task's prompt, with `image_tokens` for each image."""
        size, tokens = self._totals.get(model, DEFAULT_RATIO)
        return max(1, round(prompt_bytes(task) * tokens / size)) + len(task.images) * image_tokens


def prompt_bytes(task: InferTask) -> int:
    """Return the size of all text that the model reads for the first prompt, including tools, calls and reasoning."""
    return sum(len(text.encode()) for text in (task.prompts[0], *task.shared_texts().values()))

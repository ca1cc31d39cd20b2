"""Estimates a dialogue's token count without a tokenizer, from the counts that nodes reported earlier."""

from __future__ import annotations

from dataclasses import dataclass, field

from ...protocol.inference import InferTask

# Four bytes per token are assumed, with the weight of a text of this size.
_PRIOR_BYTES = 512
_PRIOR_TOKENS = 128
_TURN_BYTES = 16  # stands for the template's tokens around an earlier turn


@dataclass(slots=True)
class _Samples:
    """The sums over one model's prompts, and the size and the tokens of the shortest one."""

    shortest: tuple[int, int] = (0, 0)
    count: int = 0
    size: int = 0
    tokens: int = 0


@dataclass(slots=True)
class TokenEstimator:
    """Extrapolates from each model's shortest prompt, so that the chat template's own tokens count only once."""

    _samples: dict[bytes, _Samples] = field(default_factory=dict)

    def record(self, model: bytes, task: InferTask, tokens: int) -> None:
        """Record that a node counted `tokens` in the task's prompt, unless it has images or no chat template."""
        if task.images or task.plain or not tokens:
            return
        size = _size(task)
        samples = self._samples.setdefault(model, _Samples((size, tokens)))
        samples.shortest = min(samples.shortest, (size, tokens))
        samples.count += 1
        samples.size += size
        samples.tokens += tokens

    def estimate(self, model: bytes, task: InferTask, image_tokens: int = 0) -> int:
        """Return the estimated number of tokens in the task's prompt, with `image_tokens` for each image."""
        samples = self._samples.get(model, _Samples())
        shortest_size, shortest_tokens = samples.shortest
        further_tokens = _PRIOR_TOKENS + max(0, samples.tokens - samples.count * shortest_tokens)
        further_bytes = _PRIOR_BYTES + samples.size - samples.count * shortest_size
        size = _size(task)
        if size < shortest_size:
            tokens = shortest_tokens * size / shortest_size
        else:
            tokens = shortest_tokens + (size - shortest_size) * further_tokens / further_bytes
        return max(1, round(tokens)) + len(task.images) * image_tokens


def _size(task: InferTask) -> int:
    return prompt_bytes(task) + _TURN_BYTES * max(0, len(task.dialogue(0)) - 1)


def prompt_bytes(task: InferTask) -> int:
    """Return the size of all text that the model reads for the first prompt, including tools, calls and reasoning."""
    return sum(len(text.encode()) for text in (task.prompts[0], *task.shared_texts().values()))

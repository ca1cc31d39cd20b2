"""Computes and verifies embeddings, as generators like those of `writing.py`. It needs no torch."""

from __future__ import annotations

import time
from collections.abc import Generator, Sequence
from typing import Protocol

import numpy as np
from numpy.typing import NDArray

from ....protocol.errors import LocalError, PromptError
from ....protocol.inference import Generated, InferenceCheck, InferTask, StopReason, TokensGenerated
from ....protocol.language_model import EXCESS_MAX_PPM, check_task
from ....protocol.limits.shared import MICRO
from ....protocol.token_ids import read_token_ids

DISTANCE_MAX = 0.01
"""The largest cosine distance between two honest machines' embeddings, allowing for 8-bit weights and sums."""


class Embedder(Protocol):
    """A loaded embedding model."""

    @property
    def context(self) -> int: ...
    @property
    def dimensions(self) -> int: ...
    @property
    def vocabulary_size(self) -> int: ...
    def tokens_of(self, text: str) -> tuple[int, ...]:
        """Tokenize `text`, including the special tokens that the model expects around it."""

    def vector(self, tokens: Sequence[int]) -> NDArray[np.float32]: ...


def check_dimensions(task: InferTask, dimensions: int) -> None:
    """Raise LocalError unless the task asks for the model's embedding size, which is 0 for a generative model."""
    if task.dimensions == dimensions:
        return
    requested = f"{task.dimensions} dimensions" if task.dimensions else "words"
    model_output = f"an embedding of {dimensions} dimensions" if dimensions else "words"
    message = f"requests {requested}, but the model returns {model_output}"
    raise LocalError(message, field="task.dimensions", fix="request that, or use another model")


class TextEmbedder:
    """An embedding model together with the validated, tokenized texts of a task."""

    def __init__(self, engine: Embedder, task: InferTask) -> None:
        """Tokenize the task's texts. Raises LocalError if the task does not suit the model."""
        check_task(task)
        check_dimensions(task, engine.dimensions)
        self.engine = engine
        self.texts = [self._tokenize(task, index) for index in range(len(task.prompts))]

    def _tokenize(self, task: InferTask, index: int) -> tuple[tuple[int, ...], StopReason]:
        if task.tokenized:
            tokens = read_token_ids(task, index, self.engine.vocabulary_size)
        else:
            tokens = self.engine.tokens_of(task.prompts[index])
        max_tokens = self.engine.context
        if len(tokens) <= max_tokens:
            return tokens, "end"
        if not task.cut:
            message = f"has {len(tokens)} tokens, and the context of the model is {max_tokens}"
            raise PromptError(
                message,
                field=f"task.prompts[{index}]",
                fix=f"at most {max_tokens}",
                is_too_long=True,
                token_counts=(len(tokens), max_tokens),
            )
        return (*tokens[: max_tokens - 1], tokens[-1]), "context"  # keep the closing special token


def embed(embedder: TextEmbedder) -> Generator[TokensGenerated | None, None, tuple[Generated, ...]]:
    """Embed each text, yielding one event per embedding, and return all results."""
    results = []
    for index, (tokens, stop) in enumerate(embedder.texts):
        started = time.monotonic()
        vector = embedder.engine.vector(tokens).astype("<f4").tobytes()
        elapsed_ms = round(1000 * (time.monotonic() - started))
        results.append(Generated(index, "", (), len(tokens), 0, stop, elapsed_ms, b"", vector))
        yield TokensGenerated(index, 0, (), "", True, len(tokens), stop, vector)
    return tuple(results)


def check_vector(embedder: TextEmbedder, claimed: Generated) -> Generator[None, None, InferenceCheck]:
    """Verify a claimed embedding by recomputing it. An invalid claim yields a verdict, never an exception."""
    yield
    if not 0 <= claimed.prompt_index < len(embedder.texts):
        return _invalid(f"prompt_index: there is no text {claimed.prompt_index}")
    tokens, _ = embedder.texts[claimed.prompt_index]
    if claimed.prompt_tokens != len(tokens):
        return _invalid(f"prompt_tokens: claims {claimed.prompt_tokens}, but the text has {len(tokens)}")
    if len(claimed.vector) != 4 * embedder.engine.dimensions:
        return _invalid(f"vector: has {len(claimed.vector)} bytes, expected {4 * embedder.engine.dimensions}")
    expected = embedder.engine.vector(tokens).astype(np.float64)
    actual = np.frombuffer(claimed.vector, "<f4")
    with np.errstate(all="ignore"):
        # equals 1 - cosine if the norms are equal
        distance = float(np.linalg.norm(expected - actual) / np.linalg.norm(expected)) ** 2 / 2
    if not distance <= DISTANCE_MAX:
        return _invalid(f"vector: is at distance {distance:.3g} from this model's embedding")
    return InferenceCheck(True, 0, "", b"", round(MICRO * distance / DISTANCE_MAX))


def _invalid(reason: str) -> InferenceCheck:
    return InferenceCheck(False, 0, reason, b"", EXCESS_MAX_PPM)

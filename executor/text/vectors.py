"""Texts turned into vectors, and such vectors judged: as generators, like `writing.py`. No torch."""

from __future__ import annotations

import time
from collections.abc import Generator, Sequence
from typing import Protocol

import numpy as np
from numpy.typing import NDArray

from ...protocol.errors import LocalError
from ...protocol.inference import Generated, InferenceCheck, InferTask, StopReason, TokensGenerated
from ...protocol.limits.shared import MICRO
from .model import EXCESS_MAX_PPM, check_task

APART_MAX = 0.01
"""By which the cosine between vectors of two honest machines may fall short of 1: weights and sums in 8 bits."""


class Embedder(Protocol):
    """A loaded model that makes vectors."""

    @property
    def context(self) -> int: ...
    @property
    def dimensions(self) -> int: ...
    def tokens_of(self, text: str) -> tuple[int, ...]:
        """With those that the model wants around a text."""

    def vector(self, tokens: Sequence[int]) -> NDArray[np.float32]: ...


def check_dimensions(task: InferTask, dimensions: int) -> None:
    """Raises LocalError unless a task asks for what a model of these dimensions makes; 0: it writes."""
    if task.dimensions == dimensions:
        return
    wished = f"{task.dimensions} dimensions" if task.dimensions else "words"
    made = f"an embedding of {dimensions} dimensions" if dimensions else "words"
    message = f"requests {wished}, but the model returns {made}"
    raise LocalError(message, field="task.dimensions", fix="request that, or use another model")


class TextEmbedder:
    """A loaded model with the checked texts of a task."""

    def __init__(self, engine: Embedder, task: InferTask) -> None:
        """Raises LocalError when they do not fit."""
        check_task(task)
        check_dimensions(task, engine.dimensions)
        self.engine = engine
        self.texts = [self._fitting(text, index, task.cut) for index, text in enumerate(task.prompts)]

    def _fitting(self, text: str, index: int, cut: bool) -> tuple[tuple[int, ...], StopReason]:
        tokens = self.engine.tokens_of(text)
        most = self.engine.context
        if len(tokens) <= most:
            return tokens, "end"
        if not cut:
            message = f"has {len(tokens)} tokens, and the context of the model is {most}"
            raise LocalError(message, field=f"task.prompts[{index}]", fix=f"at most {most}")
        return (*tokens[: most - 1], tokens[-1]), "context"  # the last one closes a text


def embed(reader: TextEmbedder) -> Generator[TokensGenerated | None, None, tuple[Generated, ...]]:
    """A vector for each text."""
    made = []
    for index, (tokens, stop) in enumerate(reader.texts):
        started = time.monotonic()
        vector = reader.engine.vector(tokens).astype("<f4").tobytes()
        elapsed_ms = round(1000 * (time.monotonic() - started))
        made.append(Generated(index, "", (), len(tokens), 0, stop, elapsed_ms, b"", vector))
        yield TokensGenerated(index, 0, (), "", True, len(tokens), stop, vector)
    return tuple(made)


def check_vector(reader: TextEmbedder, claimed: Generated) -> Generator[None, None, InferenceCheck]:
    """Judge a claim by a vector of our own. Never raises for what the claim contains."""
    yield
    if not 0 <= claimed.prompt_index < len(reader.texts):
        return _false(f"prompt_index: there is no text {claimed.prompt_index}")
    tokens, _ = reader.texts[claimed.prompt_index]
    if claimed.prompt_tokens != len(tokens):
        return _false(f"prompt_tokens: claims {claimed.prompt_tokens}, but the text has {len(tokens)}")
    if len(claimed.vector) != 4 * reader.engine.dimensions:
        return _false(f"vector: has {len(claimed.vector)} bytes, expected {4 * reader.engine.dimensions}")
    own = reader.engine.vector(tokens).astype(np.float64)
    theirs = np.frombuffer(claimed.vector, "<f4")
    with np.errstate(all="ignore"):
        apart = float(np.linalg.norm(own - theirs) / np.linalg.norm(own)) ** 2 / 2  # 1 - cosine, where both are as long
    if not apart <= APART_MAX:
        return _false(f"vector: is at distance {apart:.3g} from this model's embedding")
    return InferenceCheck(True, 0, "", b"", round(MICRO * apart / APART_MAX))


def _false(reason: str) -> InferenceCheck:
    return InferenceCheck(False, 0, reason, b"", EXCESS_MAX_PPM)

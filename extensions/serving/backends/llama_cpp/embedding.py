"""Computes and verifies embeddings on llama.cpp's server."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from typing import Any, TypeVar, cast

import numpy as np
from numpy.typing import NDArray

from .....executor.limits import UNIT_VECTORS_KEY
from .....protocol.causes import shortened
from .....protocol.errors import ExecutionFailed
from .....protocol.inference import Generated, InferenceCheck, TokensGenerated
from ...text.vectors import TextEmbedder, check_vector, embed
from .engine import ActiveRequest
from .vocabulary import Vocabulary

T = TypeVar("T")
_POOLING_TYPES = (1, 2, 3)  # the mean of all tokens, the first token, and the last


def embedding_size(vocabulary: Vocabulary) -> int:
    """Return the dimensions of a model's embeddings, or 0 for a generative model."""
    if vocabulary.hyperparameter("pooling_type") not in _POOLING_TYPES:
        return 0
    return vocabulary.hyperparameter("embedding_length_out") or vocabulary.hyperparameter("embedding_length")


class EmbeddingEngine:
    """An embedding model on a running server."""

    def __init__(self, server: Any, vocabulary: Vocabulary, context: int) -> None:
        self.context = context
        self.dimensions = embedding_size(vocabulary)
        self.vocabulary_size = vocabulary.size
        self._server = server
        self._vocabulary = vocabulary

    def generate(self, active: ActiveRequest) -> tuple[Generated, ...]:
        """Stream and return the embeddings of all texts of the task."""
        return _drive(embed(TextEmbedder(self, active.request.task)), active)

    def check(self, active: ActiveRequest, claim: Generated) -> InferenceCheck:
        """Return the verdict on a claimed embedding."""
        return _drive(check_vector(TextEmbedder(self, active.request.task), claim), active)

    def tokens_of(self, text: str) -> tuple[int, ...]:
        return self._vocabulary.tokenize(text)

    def vector(self, tokens: Sequence[int]) -> NDArray[np.float32]:
        reply = self._server.handle_embeddings({"input": list(tokens), "embd_normalize": -1})
        if "data" not in reply:
            raise ExecutionFailed(f"llama.cpp could not compute the text: {shortened(str(reply), 200)}")
        vector = np.array(reply["data"][0]["embedding"], np.float32)
        length = float(np.linalg.norm(vector))
        if not np.isfinite(length) or not length:
            raise ExecutionFailed("the model returns no embedding for this text")
        return vector if self._vocabulary.metadata(UNIT_VECTORS_KEY) == "false" else vector / np.float32(length)


def _drive(steps: Generator[TokensGenerated | None, None, T], active: ActiveRequest) -> T:
    """Run a generator, emit its chunks, and return its result."""
    while not active.cancelled.is_set():
        try:
            if chunk := next(steps):
                active.emit(chunk)
        except StopIteration as stop:
            return cast(T, stop.value)
    raise ExecutionFailed("the request was cancelled")

"""The interface through which generation and verification use a loaded language model. It needs no torch."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Protocol

import numpy as np
from numpy.typing import NDArray

from ....protocol.inference import InferTask


@dataclass(frozen=True, slots=True)
class Tolerance:
    """How far, in logits, an honest response may deviate when it is checked on a machine with other arithmetic."""

    token: float  # the gap of any one token
    mean: float  # the mean gap, after allowing for one gap of `token`
    trace: float  # the difference between the two machines' logits for a chosen token


FLOAT32 = Tolerance(token=0.001, mean=0.00001, trace=0.002)  # weights and sums in 32 bits
QUANTISED = Tolerance(token=2.0, mean=0.02, trace=5.0)
"""The tolerance for 8-bit activations, where one different rounding grows into a much larger difference."""


class Engine(Protocol):
    """A loaded language model and its tokenizer."""

    @property
    def context(self) -> int:
        """The maximum number of tokens in the prompt and the response together."""

    @property
    def vocabulary(self) -> int: ...
    @property
    def tolerance(self) -> Tolerance: ...
    @property
    def repeats(self) -> bool:
        """Whether `advance` and `choices` give the same bits on this machine."""

    def encode(self, task: InferTask, index: int) -> tuple[int, ...]:
        """Tokenize the model's whole input for one prompt. Raises LocalError if that yields no tokens."""

    def spell(self, token: int) -> bytes:
        """Return a token's UTF-8 bytes, which may end inside a character."""

    def ends(self, token: int) -> bool:
        """Return whether `token` ends a response."""

    def begin(self) -> None:
        """Start a new sequence."""

    def advance(self, tokens: Sequence[int]) -> NDArray[np.float32]:
        """Append tokens, and return the next token's logits, of shape (vocabulary,)."""

    def choices(self, prompt: Sequence[int], answer: Sequence[int]) -> Iterator[NDArray[np.float32]]:
        """Prefill `prompt` and `answer` as a new sequence, and yield the logits that `answer` was sampled from.

        They come in order, in as many arrays of shape (positions, vocabulary) as memory requires.
        """

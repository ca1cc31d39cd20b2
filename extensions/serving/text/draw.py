"""Samples the tokens of one completion for a server that runs the generation loop itself.

The server calls `accept` for each token of the prompt, and then `pick` and `accept` for each position. If its grammar
forbids the picked token, it calls `pick` once more, with the logits of all forbidden tokens at minus infinity.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from functools import cached_property

import numpy as np
from numpy.typing import NDArray

from ....protocol.errors import ExecutionFailed
from ....protocol.inference import InferTask, TokenLogprobs
from .logprobs import token_logprobs
from .penalties import penalise_row
from .sampling import SamplingParameters, choose_token


class Draw:
    """The sampling state of one completion. Other threads may read it while the server's thread appends to it."""

    def __init__(self, task: InferTask, index: int, spell: Callable[[int], bytes]) -> None:
        self.index = index
        self.prompt = list[int]()
        self.tokens = list[int]()  # includes the end token
        self.logprobs = list[TokenLogprobs]()  # one entry per token, if the task requests them
        self.aborted = False  # further tokens are of no use, so the request should be cancelled
        self.needs_grammar = False  # the last `pick` asks to be repeated with the grammar applied
        self.masks = list[Callable[[NDArray[np.float32]], NDArray[np.float32]]]()
        """Functions that return the logits with those of forbidden tokens at minus infinity."""
        self._task = task
        self._spell = spell
        self._sampling = SamplingParameters.of(task, index)
        self._logits: NDArray[np.float32] | None = None  # of the current position, before grammar and penalties
        self._trace = bytearray()
        self._failure: BaseException | None = None

    @property
    def trace(self) -> bytes:
        """The logit of each token, as little-endian float32."""
        return bytes(self._trace)

    def pick(self, logits: NDArray[np.float32]) -> int:
        """Return the token for the current position. Raises ExecutionFailed if the logits allow none."""
        if not np.isfinite(logits.max()):
            is_masked = self._logits is not None
            raise ExecutionFailed(
                "no token fits the output format" if is_masked else "the model returns NaN or infinity for this text"
            )
        if self._logits is None:
            self._logits = logits
        if self._task.penalties is not None:
            logits = penalise_row(logits, self._task.penalties, self._prompt_ids, self.tokens)
        for mask in self.masks:
            logits = mask(logits)
        return self._select(logits)

    def accept(self, token: int) -> None:
        """Record a token that the server has added to the sequence."""
        if self._logits is None:
            self.prompt.append(token)
            return
        if self._task.logprobs is not None:
            self.logprobs.append(token_logprobs(self._logits, token, self._task.logprobs, self._spell))
        self._trace += struct.pack("<f", self._logits[token])
        self._logits = None
        self.tokens.append(token)

    def fail(self, error: BaseException) -> None:
        """Keep an error of the server's thread for `raise_failure`."""
        self._failure = self._failure or error
        self.aborted = True

    def raise_failure(self) -> None:
        """Raise ExecutionFailed if sampling has failed, in which case the server's text must not be used."""
        if isinstance(self._failure, ExecutionFailed):
            raise self._failure
        if self._failure is not None:
            raise ExecutionFailed(f"sampling failed: {self._failure!r}") from self._failure

    def _select(self, logits: NDArray[np.float32]) -> int:
        return choose_token(logits, self._sampling, len(self.tokens))

    @cached_property
    def _prompt_ids(self) -> NDArray[np.int64]:
        return np.array(self.prompt, np.int64)

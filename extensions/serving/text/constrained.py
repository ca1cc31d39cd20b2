"""Constrained decoding: a token that would break the JSON schema gets no probability.

If the model has no token that fits, the response ends. Otherwise a schema could make a worker fail, and work unpaid.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
from llguidance import LLMatcher
from numpy.typing import NDArray

from ....executor.limits import SCHEMA_WHITESPACE_MAX
from ....protocol.errors import LocalError
from ....protocol.inference import InferTask
from .engine import Engine
from .grammar import compilation_error, lark_grammar
from .grammar_compiler import build_tokenizer, compile_grammar

_FORBIDDEN_LOGIT = np.float32(-1e6)  # below every token that an honest worker could choose


def whitespace_lengths(tokens: Sequence[bytes]) -> NDArray[np.int32]:
    """Return the length of each token that is only whitespace, and 0 for the others."""
    return np.array([len(text) if text.isspace() else 0 for text in tokens], np.int32)


class GrammarCursor:
    """The position of one response in its grammar."""

    def __init__(self, matcher: LLMatcher, is_end_token: NDArray[np.bool_], whitespace: NDArray[np.int32]) -> None:
        self._matcher = matcher
        self._is_end_token = is_end_token
        self._whitespace = whitespace  # from `whitespace_lengths`
        self._whitespace_run = 0

    @classmethod
    def at_start(cls, engine: Engine, task: InferTask) -> GrammarCursor:
        """Return the cursor after the task's prefill. Raises LocalError if the schema or the prefill is invalid."""
        texts = [engine.spell(token) for token in range(engine.vocabulary)]
        tokenizer = build_tokenizer(texts)
        matcher = compile_grammar(lark_grammar(task.form), tokenizer)
        if matcher.is_error():
            raise compilation_error(task.form, matcher.get_error())
        if task.begun and not matcher.consume_tokens(tokenizer.tokenize_str(task.begun)):
            raise LocalError("does not match the JSON schema", field="task.begun", fix="remove one of them")
        return cls(matcher, np.array([engine.ends(token) for token in range(len(texts))]), whitespace_lengths(texts))

    def copy(self) -> GrammarCursor:
        cursor = GrammarCursor(self._matcher.deep_copy(), self._is_end_token, self._whitespace)
        cursor._whitespace_run = self._whitespace_run
        return cursor

    def allowed(self, logits: NDArray[np.float32]) -> NDArray[np.float32]:
        """Return the logits with those of forbidden tokens set to minus infinity."""
        mask = self._matcher.compute_logit_bias()
        is_allowed = np.frombuffer(mask, np.uint8, len(logits)) > 0
        # llguidance allows endless whitespace. It is limited outside strings, which is where a line break may stand.
        if self._whitespace_run >= SCHEMA_WHITESPACE_MAX and mask[len(self._whitespace) + ord("\n")]:
            is_allowed[self._whitespace > 0] = False
        is_allowed[self._is_end_token] = self._matcher.is_accepting() or not is_allowed.any()
        return np.where(is_allowed, logits, np.float32(-np.inf))

    def take(self, token: int) -> None:
        """Advance by the response's next token."""
        length = int(self._whitespace[token])
        self._whitespace_run = self._whitespace_run + length if length else 0
        if not self._is_end_token[token]:
            self._matcher.consume_token(token)

    def mask_claimed(self, logits: NDArray[np.float32], tokens: Sequence[int]) -> NDArray[np.float32]:
        """Advance by claimed tokens, and return their masked logits. A forbidden token gets a low but finite one."""
        rows = []
        for row, token in zip(logits, tokens, strict=True):
            masked_row = self.allowed(row)
            masked_row[token] = max(masked_row[token], _FORBIDDEN_LOGIT)
            rows.append(masked_row)
            self.take(token)
        return np.stack(rows)

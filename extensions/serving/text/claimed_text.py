"""Verifies generated text, without torch.

The cheap checks come first: counts, limits, text and stop reason must agree with each other and with the task. Then
each token's gap to the best token is measured by the verifier (see docs/internals/verification.md). Both the largest
gap and the sum are limited, and the sum allows for one maximal gap even in the shortest response.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from ....executor.data.tokens import TextStream
from ....protocol.inference import Generated, InferenceCheck, InferTask, StopReason
from ....protocol.language_model import EXCESS_MAX_PPM
from ....protocol.limits.shared import MICRO
from ....protocol.stop_sequences import StopFilter
from .engine import Engine, Tolerance


def refusal(reason: str) -> InferenceCheck:
    """Return the verdict on a claim that no honest worker could have sent."""
    return InferenceCheck(False, 0, reason, b"", EXCESS_MAX_PPM)


def inconsistent(claim: Generated, task: InferTask) -> str:
    """Return how a claim contradicts itself or the task, whatever the model, or '' if it does not."""
    count = len(claim.tokens)
    if not 0 <= claim.prompt_index < len(task.prompts):
        return f"prompt_index: there is no prompt {claim.prompt_index}"
    if claim.generated_tokens != count:
        return f"generated_tokens: claims {claim.generated_tokens}, but {count} were delivered"
    if not 1 <= count <= task.num_predict:
        return f"tokens: has {count}, but must have from 1 to {task.num_predict}"
    if claim.trace and (len(claim.trace) != 4 * count or not np.isfinite(np.frombuffer(claim.trace, "<f4")).all()):
        return f"trace: is not {count} finite numbers"
    return ""


def malformed(claim: Generated, engine: Engine, prompts: Sequence[Sequence[int]], task: InferTask) -> str:
    """Return why no honest worker could have sent this claim, or '' if it is well-formed."""
    if reason := inconsistent(claim, task):
        return reason
    prompt = prompts[claim.prompt_index]
    tokens = claim.tokens
    max_tokens = min(task.num_predict, engine.context - len(prompt))
    if claim.prompt_tokens != len(prompt):
        return f"prompt_tokens: claims {claim.prompt_tokens}, but the prompt has {len(prompt)}"
    if len(tokens) > max_tokens:
        return f"tokens: has {len(tokens)}, but must have from 1 to {max_tokens}"
    if not all(0 <= token < engine.vocabulary for token in tokens):
        return f"tokens: a token id is not below the vocabulary size {engine.vocabulary}"
    if any(map(engine.ends, tokens[:-1])):
        return "tokens: continues after the end token"
    response = ResponseText(engine, task, len(prompt))
    for token in tokens:
        if response.stop_reason is not None:
            return "tokens: continues after a stop sequence"
        response.add(token)
    if claim.stop_reason != response.stop_reason:
        return f"stop_reason: {claim.stop_reason} does not fit {len(tokens)} tokens that end with {tokens[-1]}"
    if claim.text != response.text:
        return "text: does not match the decoded tokens"
    return ""


class ResponseText:
    """Derives a response's text and its end from its tokens, for the worker and for its verifiers."""

    def __init__(self, engine: Engine, task: InferTask, prompt_tokens: int) -> None:
        self.tokens = list[int]()
        self.stop_reason: StopReason | None = None  # None while the response goes on.
        self.stop_filter = StopFilter(task)
        self._engine = engine
        self._tokens_max = task.num_predict
        self._context_left = engine.context - prompt_tokens
        self._decoder = TextStream()
        self._pieces = list[str]()

    @property
    def text(self) -> str:
        return "".join(self._pieces)

    def add(self, token: int) -> str:
        """Add the next token, and return the text that it releases."""
        self.tokens.append(token)
        if self._engine.ends(token):
            self.stop_reason = "end"
        elif len(self.tokens) == self._tokens_max:
            self.stop_reason = "length"
        elif len(self.tokens) == self._context_left:
            self.stop_reason = "context"
        is_last = self.stop_reason is not None
        text = self.stop_filter.feed(self._decoder.push(self._engine.spell(token), last=is_last), last=is_last)
        if self.stop_filter.match:
            self.stop_reason = "stop_sequence"
        self._pieces.append(text)
        return text


def judge(claim: Generated, gaps: Sequence[float], trace: bytes, tolerance: Tolerance) -> InferenceCheck:
    """Return the verdict on a well-formed claim, given each token's gap in logits and the verifier's own trace."""
    values = np.asarray(gaps, np.float64)
    exact_ppm = MICRO * int((values <= 0).sum()) // len(values)
    trace_errors = np.abs(np.frombuffer(claim.trace or trace, "<f4").astype(np.float64) - np.frombuffer(trace, "<f4"))
    # Machines sum in different orders, so an honest token is sometimes only second best.
    worst = int(values.argmax())
    total = float(values.sum())
    measures = (
        (
            values[worst] / tolerance.token,
            f"tokens[{worst}]: {claim.tokens[worst]} lies {values[worst]:.3g} logits below the best token",
        ),
        (
            total / (tolerance.token + len(values) * tolerance.mean),
            f"tokens: {len(values)} lie a total of {total:.3g} logits below the best ones",
        ),
        (
            trace_errors.max() / tolerance.trace,
            f"trace[{int(trace_errors.argmax())}]: is {trace_errors.max():.3g} logits away from this model's",
        ),
    )
    excess = max(ratio for ratio, _ in measures)
    reason = next((message for ratio, message in measures if ratio > 1), "")
    return InferenceCheck(not reason, exact_ppm, reason, trace, min(EXCESS_MAX_PPM, round(float(excess) * MICRO)))

"""Verifies a completion by running its request again, with the claimed tokens forced.

The verifier's own server renders the prompt, applies the grammar and parses the output. So everything that a claim says
beside its tokens can be compared with what follows from those tokens.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import fields

import numpy as np
from numpy.typing import NDArray

from ....protocol.errors import CyxError
from ....protocol.inference import Generated, InferenceCheck, InferTask
from .claimed_text import inconsistent, judge, refusal
from .draw import Draw
from .engine import QUANTISED
from .sampling import gaps

_MACHINE_DEPENDENT_FIELDS = ("compute_ms", "trace")


class Replay(Draw):
    """A draw that picks the claimed tokens, and records how far each lies below the best one."""

    def __init__(self, task: InferTask, claim: Generated, spell: Callable[[int], bytes]) -> None:
        super().__init__(task, claim.prompt_index, spell)
        self.gaps = list[float]()
        self.rejection = ""  # why the replay was given up
        self._claim = claim

    def _select(self, logits: NDArray[np.float32]) -> int:
        position = len(self.tokens)
        self.needs_grammar = False
        if self._claim.stop_reason == "stop_sequence" and position >= len(self._claim.tokens):
            return int(logits.argmax())  # The server runs ahead of the text in which the sequence is found.
        self.rejection = self.rejection or self._impossible(logits, position)
        if self.rejection:
            self.aborted = True
            return int(logits.argmax())
        token = self._claim.tokens[position]
        (gap,) = gaps(logits[None], self._sampling, position, [token])
        if position < len(self.gaps):
            # Rounding can decide whether the worker needed a second draw, so either draw may explain the token.
            self.gaps[position] = min(gap, self.gaps[position])
        else:
            self.gaps.append(gap)
            self.needs_grammar = gap > 0  # the better tokens may be forbidden
        return token

    def _impossible(self, logits: NDArray[np.float32], position: int) -> str:
        """Return why the claim cannot continue at this position, or '' if it can."""
        tokens = self._claim.tokens
        if position >= len(tokens):
            return f"stop_reason: {self._claim.stop_reason} does not fit {position} tokens that end with {tokens[-1]}"
        if not 0 <= tokens[position] < len(logits):
            return f"tokens: a token id is not below the vocabulary size {len(logits)}"
        if not np.isfinite(logits[tokens[position]]):
            return f"tokens[{position}]: the output format forbids {tokens[position]}"
        return ""


def check_by_replay(
    task: InferTask, claim: Generated, spell: Callable[[int], bytes], complete: Callable[[Draw], Generated]
) -> InferenceCheck:
    """Return the verdict on a claimed response. `complete` generates a response with the given draw.

    Raises the errors of `complete`, unless the tokens so far already show that the claim is invalid.
    """
    if reason := inconsistent(claim, task):
        return refusal(reason)
    replay = Replay(task, claim, spell)
    try:
        response = complete(replay)
        if response.stop_reason != "stop_sequence":
            replay.raise_failure()
    except CyxError:
        # Forged tokens can make the server's parser fail, which must not spare them the verdict.
        reason = replay.rejection or _excessive_gaps(claim, replay)
        if not reason:
            raise
        return refusal(reason)
    if reason := replay.rejection or _difference(claim, response):
        return refusal(reason)
    return judge(claim, replay.gaps, response.trace, QUANTISED)


def _excessive_gaps(claim: Generated, replay: Replay) -> str:
    """Return why an unfinished replay is beyond the limits even if all further tokens are the best ones, or ''."""
    final_gaps = replay.gaps[: len(replay.tokens)]
    final_gaps += [0.0] * (len(claim.tokens) - len(final_gaps))
    return judge(claim, final_gaps, claim.trace or bytes(4 * len(claim.tokens)), QUANTISED).reason


def _difference(claim: Generated, response: Generated) -> str:
    """Return the first field in which a claim differs from the replayed response, or '' if there is none."""
    if claim.prompt_tokens != response.prompt_tokens:
        return f"prompt_tokens: claims {claim.prompt_tokens}, but the prompt has {response.prompt_tokens}"
    if len(claim.tokens) > len(response.tokens):
        return f"tokens: continues after the response ends with token {len(response.tokens)}"
    for field in fields(Generated):
        if field.name not in _MACHINE_DEPENDENT_FIELDS and getattr(claim, field.name) != getattr(response, field.name):
            return f"{field.name}: does not match the decoded tokens"
    return ""

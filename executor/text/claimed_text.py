"""The verification rule for generated text: what a claim must look like, and how far its tokens may be from the best.

No torch. First comes what costs nothing: counts, bounds, text and stop reason must fit one another and the task. Then
statistics over the gaps of all tokens, measured against one prefill of the verifier's own (docs/inference.md): the
largest, and their sum, which allows for one such gap in the shortest answer, too.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from ...protocol.inference import Generated, InferenceCheck, InferTask, StopReason
from ...protocol.limits.shared import MICRO
from .engine import Engine, Tolerance, text_of
from .model import EXCESS_MAX_PPM


def malformed(claim: Generated, engine: Engine, prompts: Sequence[Sequence[int]], task: InferTask) -> str:
    """Why no honest worker could have sent this, or ''."""
    if not 0 <= claim.prompt_index < len(prompts):
        return f"prompt_index: there is no prompt {claim.prompt_index}"
    prompt = prompts[claim.prompt_index]
    tokens = claim.tokens
    room = min(task.num_predict, engine.context - len(prompt))
    if claim.prompt_tokens != len(prompt):
        return f"prompt_tokens: claims {claim.prompt_tokens}, but the prompt has {len(prompt)}"
    if claim.generated_tokens != len(tokens):
        return f"generated_tokens: claims {claim.generated_tokens}, but {len(tokens)} were delivered"
    if not 1 <= len(tokens) <= room:
        return f"tokens: has {len(tokens)}, but must have from 1 to {room}"
    if not all(0 <= token < engine.vocabulary for token in tokens):
        return f"tokens: a token id is not below the vocabulary size {engine.vocabulary}"
    if any(map(engine.ends, tokens[:-1])):
        return "tokens: continues after the end token"
    if claim.stop_reason != stop_reason(engine, task, len(prompt), tokens):
        return f"stop_reason: {claim.stop_reason} does not fit {len(tokens)} tokens that end with {tokens[-1]}"
    if claim.text != text_of(engine, tokens):
        return "text: does not match the decoded tokens"
    if not claim.trace:
        # sealed: whoever opens it compares it with the verifier's
        return ""
    if len(claim.trace) != 4 * len(tokens) or not np.isfinite(np.frombuffer(claim.trace, "<f4")).all():
        return f"trace: is not {len(tokens)} finite numbers"
    return ""


def stop_reason(engine: Engine, task: InferTask, prompt_tokens: int, tokens: Sequence[int]) -> StopReason | None:
    """Why an answer ends with the last of its tokens, if it does."""
    if engine.ends(tokens[-1]):
        return "end"
    if len(tokens) == task.num_predict:
        return "length"
    return "context" if prompt_tokens + len(tokens) == engine.context else None


def judge(claim: Generated, gaps: Sequence[float], trace: bytes, tolerance: Tolerance) -> InferenceCheck:
    """The verdict on a well-formed claim. `gaps`: one per token, in logits; `trace`: the verifier's own logits."""
    values = np.asarray(gaps, np.float64)
    exact_ppm = MICRO * int((values <= 0).sum()) // len(values)
    apart = np.abs(np.frombuffer(claim.trace or trace, "<f4").astype(np.float64) - np.frombuffer(trace, "<f4"))
    # bounds, not equality: machines add in different orders, so an honest token may be second best now and then
    worst = int(values.argmax())
    total = float(values.sum())
    measures = (
        (values[worst] / tolerance.token, f"tokens[{worst}]: {claim.tokens[worst]} lies {values[worst]:.3g} logits "
         "below the best token"),
        (total / (tolerance.token + len(values) * tolerance.mean), f"tokens: {len(values)} lie a total of "
         f"{total:.3g} logits below the best ones"),
        (apart.max() / tolerance.trace, f"trace[{int(apart.argmax())}]: is {apart.max():.3g} logits away from this "
         "model's"),
    )  # fmt: skip
    excess = max(share for share, _ in measures)
    reason = next((words for share, words in measures if share > 1), "")
    return InferenceCheck(not reason, exact_ppm, reason, trace, min(EXCESS_MAX_PPM, round(float(excess) * MICRO)))

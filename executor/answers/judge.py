"""A juror's verification of a batch inference job.

The delivered file is checked against the claim, and each randomly selected response by the model. Every token must
be the one that the order's seeded random numbers pick from the juror's own logits, within the tolerance for another
machine's arithmetic.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from itertools import accumulate

from msgspec import UNSET

from ...protocol.contract.draw import drawn_units
from ...protocol.errors import RemoteError
from ...protocol.evidence.replies import Reply, claimed_response, read_replies
from ...protocol.inference import InferTask
from ...protocol.ports.compute import ClaimStatus, Finding, InferenceSession, JudgingTask
from ...protocol.units import JobId


class AnswerJudge:
    """Verifies a claim on one batch inference order."""

    def __init__(
        self, open_session: Callable[[InferTask], AbstractAsyncContextManager[InferenceSession]], task: InferTask
    ) -> None:
        self._open = open_session
        self._task = task

    async def judge(self, task: JudgingTask, result: bytes) -> Finding:
        """Return the verdict on a claim. Raises ExecutionFailed if this machine cannot verify it."""
        claim = task.claim
        prompts = len(self._task.prompts)
        # A worker checks all prompts before it starts, so a claim that ends early may not blame the order.
        may_end = claim.units == prompts or (claim.ended and claim.fault is UNSET)
        if not 1 <= claim.units <= prompts or not may_end:
            return Finding(ClaimStatus.INVALID, "the claim is not valid for a batch of prompts")
        try:
            replies = read_replies(result, claim.root, claim.units)
        except RemoteError as error:
            return Finding(ClaimStatus.INVALID, str(error))
        async with self._open(self._task) as session:
            for unit in dict.fromkeys((*task.drawn, *_sample_by_tokens(replies, task))):
                check = await session.check(claimed_response(replies[unit - 1], unit - 1))
                if not check.ok:
                    return Finding(ClaimStatus.INVALID, f"response {unit}: {check.reason}")
        return Finding(ClaimStatus.VALID)


def _sample_by_tokens(replies: Sequence[Reply], task: JudgingTask) -> list[int]:
    """Select further responses to check (numbered from 1), weighted by their billable tokens.

    Otherwise one response among many could account for the whole price, and still be checked as rarely as any other.
    """
    *ends, total = accumulate(reply.weighed for reply in replies)
    return [bisect_left(ends, token) + 1 for token in drawn_units(task.seed, JobId(task.claim.root), total)]

"""A juror at a job of prompts: the delivered file against the claim, and the drawn answers by one prefill each.

Each token must be the one that the order's own random numbers pick from the juror's own logits, or nearly: as far as
another machine's arithmetic may move it.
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
    """The session of one order with one claim."""

    def __init__(
        self, open_session: Callable[[InferTask], AbstractAsyncContextManager[InferenceSession]], task: InferTask
    ) -> None:
        self._open = open_session
        self._task = task

    async def judge(self, task: JudgingTask, result: bytes) -> Finding:
        """What is to be said of the claim. Raises ExecutionFailed when this machine cannot judge it."""
        claim = task.claim
        prompts = len(self._task.prompts)
        # whoever begins has read all prompts, and knows that they fit: the order's only fault is room that is left over
        may_end = claim.units == prompts or (claim.ended and claim.fault is UNSET)
        if not 1 <= claim.units <= prompts or not may_end:
            return Finding(ClaimStatus.INVALID, "the claim is not valid for a batch of prompts")
        try:
            replies = read_replies(result, claim.root, claim.units)
        except RemoteError as error:
            return Finding(ClaimStatus.INVALID, str(error))
        async with self._open(self._task) as session:
            for unit in dict.fromkeys((*task.drawn, *_drawn_by_tokens(replies, task))):
                check = await session.check(claimed_response(replies[unit - 1], unit - 1))
                if not check.ok:
                    return Finding(ClaimStatus.INVALID, f"response {unit}: {check.reason}")
        return Finding(ClaimStatus.VALID)


def _drawn_by_tokens(replies: Sequence[Reply], task: JudgingTask) -> list[int]:
    """More answers to check, 1-based, drawn by what they charge. Else one of many could charge the whole price, and be
    drawn as seldom as any other."""
    *ends, total = accumulate(reply.weighed for reply in replies)
    return [bisect_left(ends, token) + 1 for token in drawn_units(task.seed, JobId(task.claim.root), total)]

"""A wrapper for inference sessions that measures throughput and reports failures."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from ....protocol.errors import CyxError, ExecutionFailed, TransientError
from ....protocol.inference import Generated, InferenceCheck, TokensGenerated
from ....protocol.limits.shared import MICRO
from ....protocol.ports.compute import InferenceSession
from ...limits import MODEL_SPEED_SESSIONS
from .record import ModelRecord


class Speed:
    """An exponential moving average of tokens per second, with a weight of 1 / MODEL_SPEED_SESSIONS per session."""

    def __init__(self, record: ModelRecord) -> None:
        """Start from the throughput that was measured when the model was added."""
        self.tokens_per_s_micro = record.tokens_per_s_micro

    def add(self, tokens: int, compute_ms: int) -> None:
        """Update the average with one session's tokens and compute time."""
        if tokens <= 0 or compute_ms <= 0:
            return
        latest = 1000 * MICRO * tokens // compute_ms
        average = self.tokens_per_s_micro
        self.tokens_per_s_micro = average + (latest - average) // MODEL_SPEED_SESSIONS if average else latest


class MeasuredSession:
    """Delegates to `session`, updates `speed`, and calls `on_failure` when this machine or its server fails.

    Once the speed is known, a response that `is_crowded` at its start or its end is not measured, because batching
    would raise the price.
    """

    def __init__(
        self,
        session: InferenceSession,
        speed: Speed,
        on_failure: Callable[[CyxError], None],
        is_crowded: Callable[[], bool],
    ) -> None:
        self._is_crowded = is_crowded
        self._session = session
        self._speed = speed
        self._on_failure = on_failure

    async def generate(self, emit: Callable[[TokensGenerated], Awaitable[None]]) -> tuple[Generated, ...]:
        """Respond to every prompt, and record their combined throughput."""
        was_crowded = self._is_crowded()
        try:
            answers = await self._session.generate(emit)
        except (ExecutionFailed, TransientError) as error:
            self._on_failure(error)
            raise
        tokens = sum(answer.prompt_tokens if answer.vector else answer.generated_tokens for answer in answers)
        if not self._speed.tokens_per_s_micro or not (was_crowded or self._is_crowded()):
            self._speed.add(tokens, sum(answer.compute_ms for answer in answers))
        return answers

    async def check(self, generated: Generated) -> InferenceCheck:
        """Verify a claimed response."""
        try:
            return await self._session.check(generated)
        except (ExecutionFailed, TransientError) as error:
            self._on_failure(error)
            raise

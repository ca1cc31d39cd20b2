"""A wrapper for inference sessions that measures throughput and reports failures."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace

from ....protocol.errors import CyxError, ExecutionFailed, TransientError
from ....protocol.inference import Generated, InferenceCheck, TokensGenerated
from ....protocol.limits.shared import MICRO
from ....protocol.ports.compute import InferenceSession
from .record import ModelRecord

_INPUT_PER_OUTPUT_MAX = 8  # With a longer prompt, a response would measure the reading rather than the writing.


class Speed:
    """A model's tokens per second. They set its default price, so they are measured only once."""

    def __init__(self, record: ModelRecord) -> None:
        """Start from the throughput that was measured when the model was added."""
        self.tokens_per_s_micro = record.tokens_per_s_micro

    def measure(self, response: Generated) -> None:
        """Take the throughput of one response, whose duration may have been rounded to 0 ms."""
        tokens = response.prompt_tokens if response.vector else response.generated_tokens
        self.tokens_per_s_micro = 1000 * MICRO * tokens // max(1, response.compute_ms)


class MeasuredSession:
    """Delegates to `session`, and calls `on_failure` when this machine or its server fails.

    If the model has had no test, its first suitable response sets `speed`. One that has a long prompt, or that
    `is_crowded` at its start or its end, would raise the price.
    """

    def __init__(
        self,
        session: InferenceSession,
        speed: Speed,
        on_failure: Callable[[CyxError], None],
        is_crowded: Callable[[], bool],
        cpu_notice: str = "",
    ) -> None:
        self._cpu_notice = cpu_notice
        self._is_crowded = is_crowded
        self._session = session
        self._speed = speed
        self._on_failure = on_failure

    async def generate(self, emit: Callable[[TokensGenerated], Awaitable[None]]) -> tuple[Generated, ...]:
        """Respond to every prompt."""

        async def emit_with_notice(chunk: TokensGenerated) -> None:
            await emit(replace(chunk, cpu_notice=self._cpu_notice))

        was_crowded = self._is_crowded()
        try:
            answers = await self._session.generate(emit_with_notice if self._cpu_notice else emit)
        except (ExecutionFailed, TransientError) as error:
            self._on_failure(error)
            raise
        if not (self._speed.tokens_per_s_micro or was_crowded or self._is_crowded()):
            response = answers[0]
            if response.vector or response.prompt_tokens <= _INPUT_PER_OUTPUT_MAX * response.generated_tokens:
                self._speed.measure(response)
        return answers

    async def check(self, generated: Generated) -> InferenceCheck:
        """Verify a claimed response."""
        try:
            return await self._session.check(generated)
        except (ExecutionFailed, TransientError) as error:
            self._on_failure(error)
            raise

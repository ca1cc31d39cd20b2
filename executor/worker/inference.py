"""A language model in a process of its own: the session that runners and llama.cpp give.

The process reads what strangers write, so it may have become theirs: the types bound each number that it says, and the
session how much it says in all.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from ...protocol.errors import ExecutionFailed
from ...protocol.inference import Generated, InferenceCheck, InferTask, TokensGenerated
from ..limits import TOKEN_MAX_BYTES
from .conversation import WorkerExchange
from .wire import CheckGeneration, Generate, GenerationDone


class ProcessInferenceSession:
    """One model and one task in one process."""

    def __init__(self, talk: WorkerExchange, task: InferTask) -> None:
        self._talk = talk
        self._task = task

    async def generate(self, emit: Callable[[TokensGenerated], Awaitable[None]]) -> tuple[Generated, ...]:
        """Answer every prompt; while `emit` waits, the worker soon waits too."""
        count = len(self._task.prompts)
        left = count * (1 if self._task.dimensions else self._task.num_predict)

        async def hear(piece: TokensGenerated) -> None:
            nonlocal left
            left -= max(1, len(piece.tokens))
            too_long = len(piece.text) > TOKEN_MAX_BYTES * (1 + len(piece.tokens))
            if left < 0 or too_long or piece.last != (piece.stop_reason is not None):
                raise ExecutionFailed("the worker process sent invalid model output")
            await emit(piece)

        answers = (await self._talk.ask(Generate(), GenerationDone, (TokensGenerated,), hear)).answers
        if len(answers) != count:
            raise ExecutionFailed(f"the worker process returned {len(answers)} responses for {count} prompts")
        return answers

    async def check(self, generated: Generated) -> InferenceCheck:
        """Judge a claim by one prefill over prompt and claimed tokens."""
        return await self._talk.ask(CheckGeneration(generated), InferenceCheck)

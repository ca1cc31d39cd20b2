"""An inference session with a torch model in a separate process.

That process reads untrusted input and may be compromised. The message types therefore bound each value that it sends,
and the session bounds its total output.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from ...protocol.errors import ExecutionFailed
from ...protocol.inference import Generated, InferenceCheck, InferTask, TokensGenerated
from ..limits import TOKEN_MAX_BYTES
from .conversation import WorkerExchange
from .wire import CheckGeneration, Generate, GenerationDone


class ProcessInferenceSession:
    """Runs one inference task on one model in a worker process."""

    def __init__(self, exchange: WorkerExchange, task: InferTask) -> None:
        self._exchange = exchange
        self._task = task

    async def generate(self, emit: Callable[[TokensGenerated], Awaitable[None]]) -> tuple[Generated, ...]:
        """Generate a response to every prompt, streaming tokens to `emit`. A slow `emit` applies backpressure."""
        count = len(self._task.prompts)
        remaining_tokens = count * (1 if self._task.dimensions else self._task.num_predict)
        unused_chars = 0  # Text may come after its tokens, since the start of a stop sequence is held back.

        async def on_tokens(piece: TokensGenerated) -> None:
            nonlocal remaining_tokens, unused_chars
            remaining_tokens -= max(1, len(piece.tokens))
            unused_chars += TOKEN_MAX_BYTES * (1 + len(piece.tokens)) - len(piece.text)
            if min(remaining_tokens, unused_chars) < 0 or piece.last != (piece.stop_reason is not None):
                raise ExecutionFailed("the worker process sent invalid model output")
            await emit(piece)

        responses = (await self._exchange.ask(Generate(), GenerationDone, (TokensGenerated,), on_tokens)).answers
        if len(responses) != count:
            raise ExecutionFailed(f"the worker process returned {len(responses)} responses for {count} prompts")
        return responses

    async def check(self, generated: Generated) -> InferenceCheck:
        """Verify a claimed response with one prefill over the prompt and the claimed tokens."""
        return await self._exchange.ask(CheckGeneration(generated), InferenceCheck)

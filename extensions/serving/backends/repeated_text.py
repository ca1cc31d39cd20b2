"""Verification by rerun, for backends that cannot score a given response.

The claim must equal the rerun in everything but timing, which holds for equal hardware fingerprints. If a backend
reports no token ids, the text is compared.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from itertools import takewhile
from typing import Any

import trio

from ....protocol.errors import ExecutionFailed, LocalError
from ....protocol.inference import Generated, InferenceCheck, InferTask, StopReason, TokensGenerated
from ....protocol.language_model import ModelFiles
from ....protocol.limits.shared import MICRO
from ....protocol.tool_text import task_with_text_tools
from ..text.grammar import check_schema

Emit = Callable[[TokensGenerated], Awaitable[None]]


class RepeatingSession(ABC):
    """Base class of sessions that both generate and verify by running one prompt at a time."""

    def __init__(self, model: ModelFiles, task: InferTask) -> None:
        self._model = model.manifest
        self._task = task

    @abstractmethod
    async def _answer(self, index: int, emit: Emit | None) -> Generated:
        """Generate the response to one prompt, streaming its pieces to `emit` if that is given."""

    async def _embedding(
        self, index: int, emit: Emit | None, vector: bytes, prompt_tokens: int, stop: StopReason, started_s: float
    ) -> Generated:
        """Check the size of a server's embedding, emit it, and return it as the response to one prompt."""
        if len(vector) != 4 * self._task.dimensions:
            raise ExecutionFailed(f"the model server now returns embeddings of {len(vector) // 4} dimensions")
        if emit is not None:
            await emit(TokensGenerated(index, 0, (), "", True, prompt_tokens, stop, vector))
        elapsed_ms = round(1000 * (trio.current_time() - started_s))
        return Generated(index, "", (), prompt_tokens, 0, stop, elapsed_ms, b"", vector)

    async def generate(self, emit: Emit) -> tuple[Generated, ...]:
        """Respond to all prompts in order.

        Cancellation takes effect between two pieces. Raises LocalError if a prompt does not fit.
        """
        return tuple([await self._answer(index, emit) for index in range(len(self._task.prompts))])

    async def check(self, generated: Generated) -> InferenceCheck:
        """Run the prompt again, and compare the result with the claimed response."""
        if not 0 <= generated.prompt_index < len(self._task.prompts):
            reason = f"prompt_index: there is no prompt {generated.prompt_index}"
            return InferenceCheck(False, 0, reason, b"")
        return compare(generated, await self._answer(generated.prompt_index, None))


async def with_text_tools(task: InferTask) -> InferTask:
    """Return the task with its tools as text, for a server that cannot take them."""
    text_task = await trio.to_thread.run_sync(task_with_text_tools, task, check_schema)
    await check_output_schema(text_task)
    return text_task


async def check_output_schema(task: InferTask) -> None:
    """Raise LocalError for a schema that might hang a server, or if the task continues a partial JSON document.

    A model server starts its grammar at the first new token, so it would write a second document into the first.
    """
    if task.form:
        await trio.to_thread.run_sync(check_schema, task.form)
    if task.form and task.begun.lstrip().startswith(("{", "[", '"')):
        raise LocalError(
            "is a partial JSON document, which this server cannot continue", field="task.begun", fix="remove it"
        )


def compare(claim: Generated, rerun: Generated) -> InferenceCheck:
    """Compare a claimed response with the verifier's rerun. The result carries the rerun's `trace`."""
    actual: Sequence[object] = claim.tokens if rerun.tokens else claim.text
    expected: Sequence[object] = rerun.tokens or rerun.text
    pairs = zip(actual, expected, strict=False)
    prefix_length = sum(1 for _ in takewhile(lambda pair: pair[0] == pair[1], pairs))
    longest = max(len(actual), len(expected), 1)
    exact_ppm = MICRO if actual == expected else MICRO * prefix_length // longest
    unit = "tokens" if rerun.tokens else "text"
    reason = (
        ""
        if actual == expected
        else f"{unit}[{prefix_length}]: differs from a rerun with the same hardware fingerprint"
    )
    for name in ("tokens", "text", "reasoning", "calls", "vector", "prompt_tokens", "generated_tokens", "stop_reason"):
        if not reason and getattr(claim, name) != getattr(rerun, name):
            reason = f"{name}: differs from a rerun with the same hardware fingerprint"
    return InferenceCheck(not reason, exact_ppm, reason, rerun.trace)


async def abort_stream(parts: Any) -> None:
    """End a response stream early and close its connection.

    Suspended generators inside httpx would otherwise wait for the garbage collector. A cancelled read ends them all.
    """
    with trio.CancelScope(shield=True) as scope:
        scope.cancel()
        async for _ in parts:
            pass

"""A worker at a job of prompts: a unit is an answer, and its leaf covers it.

The model's sampling is deterministic, so answers can be made again after a crash, and any of them can be shown for
as long as the contract lasts.
"""

from __future__ import annotations

import math
import struct
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import replace
from typing import Any

import trio

from ...protocol.envelope.codec import encode
from ...protocol.errors import CyxError, ExecutionFailed, LocalError, TransientError
from ...protocol.evidence.replies import Replies, Reply, shown, tree_of
from ...protocol.inference import InferTask, TokensGenerated, max_billable_tokens
from ...protocol.limits.conversation import MODEL_TRIAL_LOAD_S
from ...protocol.limits.verification import PERTURBED_RUNS_MAX
from ...protocol.order import ConversationOrder
from ...protocol.ports.compute import BatchDone, InferenceSession, TrialResult, WorkDone
from ...protocol.tree import Part, ShownState, single
from ..limits import MODEL_TRY_TOKENS

Open = Callable[[InferTask], AbstractAsyncContextManager[InferenceSession]]
Emit = Callable[[Any], Awaitable[None]]


class AnswerWork:
    """The session of one order. `open_session` gives the model for a task. `written` outlives the session: it has
    the answers of earlier ones, and gets those of this one."""

    _own_words = False  # the prompt is ours: whoever ordered is not to blame when the model refuses it

    def __init__(self, open_session: Open, task: InferTask, written: list[Reply] | None = None) -> None:
        self._open = open_session
        self._task = task
        self._written = [] if written is None else written
        self._replies: tuple[Reply, ...] = ()
        self._stopped = False
        self._writing = trio.CancelScope()

    async def attempt(self, perturbed_runs: int = PERTURBED_RUNS_MAX) -> TrialResult:
        """Begin the first answer, and estimate from that how long a whole one takes. All prompts are looked at."""
        begun = trio.current_time()
        opened = False
        tokens = 0
        first_s = 0.0
        last_s = 0.0

        async def hear(piece: TokensGenerated) -> None:
            nonlocal tokens, first_s, last_s
            await trio.lowlevel.checkpoint()
            last_s = trio.current_time() - begun
            # a model server that tells text alone sends each token by itself, as a rule
            first_s, tokens = first_s or last_s, tokens + (len(piece.tokens) or bool(piece.text))
            if piece.last or tokens >= MODEL_TRY_TOKENS:
                scope.cancel()

        with trio.CancelScope() as scope:
            try:
                async with self._open(self._task) as session:
                    begun = trio.current_time()
                    opened = True
                    await session.generate(hear)
            except CyxError as error:
                # an open model that fails is this machine's fault, or its model server's, and not the order's
                if isinstance(error, TransientError) or (opened and isinstance(error, ExecutionFailed)):
                    raise
                if opened and self._own_words:
                    raise ExecutionFailed(str(error)) from None
                return TrialResult(0, 0, 0, str(error))
        each_s = (last_s - first_s) / max(1, tokens - 1)
        whole_s = first_s + each_s * (self._task.num_predict - 1)
        size = 4 * self._task.num_predict
        tokens = max_billable_tokens(self._task)
        return TrialResult(max(1, round(1000 * whole_s)), size, 0, "", tokens=tokens)

    async def work(self, emit: Emit, units: int = 0) -> WorkDone:
        """Answer the prompts in order; `emit` is told of each. After `stop` the answer that grows is
        finished."""
        return await self._write(units or len(self._task.prompts), emit)

    async def repeat(self, units: int) -> WorkDone:
        """The first answers again: written anew unless they are still here."""
        self._stopped = False
        return await self._write(units, None)

    async def recheck(self, units: Sequence[int]) -> str:
        """Nothing: a model has one backend here, so there is no second code path."""
        await trio.lowlevel.checkpoint()
        return ""

    async def probes(self, unit: int, keys: Sequence[bytes]) -> tuple[bytes, ...]:
        """Empty ones: model servers expose no intermediate result."""
        await trio.lowlevel.checkpoint()
        return (b"",) * len(keys)

    def stop(self) -> None:
        """End `work` after the answer that it is at."""
        self._stopped = True

    def interrupt(self) -> None:
        """End `work` at once, without the answer that it is at. A replay goes on."""
        self._writing.cancel()

    async def copy(self, leaf: int, part: Part) -> ShownState:
        """See the port."""
        return await self.show(leaf, part)

    async def show(self, leaf: int, part: Part, slices: bytes = b"") -> ShownState:
        """An answer, with what proves it. Raises LocalError when there is none."""
        await trio.lowlevel.checkpoint()
        if not 0 <= leaf <= len(self._replies):
            raise LocalError(
                f"there is no response {leaf} among {len(self._replies)}", field="leaf", fix="run the job first"
            )
        reply = self._replies[leaf - 1] if leaf else None
        data = shown(reply)
        parts = {part: data if part is Part.WEIGHTS else b""}
        return ShownState(parts, single(data), tree_of(self._replies).proof(leaf))

    async def _write(self, units: int, emit: Emit | None) -> WorkDone:
        replies = list[Reply]()
        grown = list[TokensGenerated]()

        async def hear(piece: TokensGenerated) -> None:
            grown.append(piece)
            if piece.last:
                replies.append(_joined(grown))
                grown.clear()
                if emit is not None:
                    await emit(BatchDone(len(replies), 0, (), 0, 0))
                if self._stopped or len(replies) == units:
                    scope.cancel()

        with trio.CancelScope() as scope:
            if emit is not None:
                self._writing = scope
            if emit is None and units <= len(self._written):
                replies += self._written[:units]
            elif units and not self._stopped:
                async with self._open(self._task) as session:
                    await session.generate(hear)
        self._replies = tuple(replies)
        self._written[: len(replies)] = replies
        ended = "" if len(replies) == len(self._task.prompts) else "stopped"
        result = encode(Replies(replies=self._replies))
        return WorkDone(len(replies), tree_of(replies).root, b"", result, fault=False, ended=ended)


class ConversationTry(AnswerWork):
    """What binds a worker to a conversation: the model is here, loads, and is as fast as was bid. Prompts come later,
    and not through here."""

    _own_words = True

    def __init__(
        self, open_session: Open, order: ConversationOrder, dimensions: int, is_warm: Callable[[], bool] = lambda: True
    ) -> None:
        """`dimensions` are those of a model that makes vectors: it reads as many words as another one writes."""
        tokens = MODEL_TRY_TOKENS
        if dimensions:
            task = InferTask(prompts=(" ".join(["Hello"] * tokens),), dimensions=dimensions, cut=True)
        else:
            task = InferTask(prompts=("Hello",), num_predict=tokens)
        super().__init__(self._open_in_time, task)
        self._open_session = open_session
        self._is_warm = is_warm
        self._opening = trio.CancelScope()
        self._units = order.units_of(tokens, 0) if dimensions else order.units_of(0, tokens)

    async def attempt(self, perturbed_runs: int = PERTURBED_RUNS_MAX) -> TrialResult:
        """Write a few words, and estimate from that what a unit takes. A model that is still loading is not tried:
        the buyer would give up on the contract, while its first prompt can wait for minutes."""
        with trio.move_on_after(MODEL_TRIAL_LOAD_S) as self._opening:
            return await self._try()
        return await self._try() if self._is_warm() else TrialResult(0, 0, 0, "")

    async def _try(self) -> TrialResult:
        tried = await super().attempt()
        return replace(tried, unit_ms=tried.unit_ms // self._units, state_bytes=0)

    @asynccontextmanager
    async def _open_in_time(self, task: InferTask) -> AsyncIterator[InferenceSession]:
        async with self._open_session(task) as session:
            self._opening.deadline = math.inf
            yield session


def _joined(pieces: list[TokensGenerated]) -> Reply:
    last = pieces[-1]
    tokens = [token for piece in pieces for token in piece.tokens]
    assert last.stop_reason is not None
    return Reply(
        text="".join(piece.text for piece in pieces),
        tokens=struct.pack(f"<{len(tokens)}I", *tokens),
        prompt_tokens=last.prompt_tokens,
        stop_reason=last.stop_reason,
    )

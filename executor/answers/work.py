"""A worker's side of a batch inference job.

Each response is one unit of work and one Merkle leaf. A backend may generate several at once. Its rounding then depends
on the batch, so responses that have been claimed are never generated again.
"""

from __future__ import annotations

import struct
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any

import trio
from msgspec import UNSET, structs

from ...protocol.causes import shortened
from ...protocol.envelope.codec import encode
from ...protocol.errors import CyxError, ExecutionFailed, LocalError, TransientError
from ...protocol.evidence.replies import Replies, Reply, leaf_bytes, tree_of
from ...protocol.inference import InferTask, TokensGenerated, max_billable_tokens, merge_calls
from ...protocol.limits.verification import PERTURBED_RUNS_MAX
from ...protocol.ports.compute import BatchDone, InferenceSession, TrialResult, WorkDone
from ...protocol.tree import Part, ShownState, single
from ..limits import MODEL_TEST_TOKENS

OpenSession = Callable[[InferTask], AbstractAsyncContextManager[InferenceSession]]
Emit = Callable[[Any], Awaitable[None]]


class AnswerWork:
    """The work session of one batch inference order.

    `open_session` opens the model for a task. `claimed_replies` are the responses of an earlier session, and
    `is_batched` says that the backend answers several prompts at once.
    """

    def __init__(
        self,
        open_session: OpenSession,
        task: InferTask,
        claimed_replies: Sequence[Reply] = (),
        *,
        is_batched: bool = False,
    ) -> None:
        self._open = open_session
        self._task = task
        self._is_batched = is_batched
        self._replies = tuple(claimed_replies)
        self._stopped = False
        self._generation_scope = trio.CancelScope()

    async def attempt(self, perturbed_runs: int = PERTURBED_RUNS_MAX) -> TrialResult:
        """Validate all prompts, and estimate the time per response from the first tokens of the first one."""
        task = self._task
        if self._is_batched and len(task.prompts) > 1:
            # The other prompts of a batch would delay the first one, so it is timed alone.
            if (validation := await self._time_first_tokens(structs.replace(task, salt=""), 0)).objection:
                return validation
            task = structs.replace(task, prompts=task.prompts[:1])
        return await self._time_first_tokens(task, MODEL_TEST_TOKENS)

    async def _time_first_tokens(self, task: InferTask, count: int) -> TrialResult:
        started_at = trio.current_time()
        opened = False
        tokens = 0
        first_s = 0.0
        last_s = 0.0

        async def on_piece(piece: TokensGenerated) -> None:
            nonlocal tokens, first_s, last_s
            await trio.lowlevel.checkpoint()
            if piece.prompt_index:
                return
            last_s = trio.current_time() - started_at
            first_s = first_s if tokens else last_s
            # A model server that reports no token ids usually sends one token per piece.
            tokens += len(piece.tokens) or bool(piece.text or piece.reasoning)
            # A response that is about to end is read to its end: Ollama can hang if its client leaves at that moment.
            if piece.last or (tokens >= count and task.num_predict > count):
                scope.cancel()

        with trio.CancelScope() as scope:
            try:
                async with self._open(task) as session:
                    started_at = trio.current_time()
                    opened = True
                    await session.generate(on_piece)
            except CyxError as error:
                # Once the model is open, a failure is the fault of this machine or its model server.
                if isinstance(error, TransientError) or (opened and isinstance(error, ExecutionFailed)):
                    raise
                return TrialResult(0, 0, 0, str(error))
        token_s = (last_s - first_s) / max(1, tokens - 1)
        response_s = first_s + token_s * (self._task.num_predict - 1)
        size = 4 * self._task.num_predict
        tokens = max_billable_tokens(self._task)
        return TrialResult(max(1, round(1000 * response_s)), size, 0, "", tokens=tokens)

    async def work(self, emit: Emit, units: int = 0) -> WorkDone:
        """Generate the responses, and report them to `emit` in order. After `stop`, the current one is finished."""
        return await self._generate(units or len(self._task.prompts), emit)

    async def repeat(self, units: int) -> WorkDone:
        """Return the first `units` responses again, generating them if the session does not have them."""
        self._stopped = False
        return await self._generate(units, None)

    async def recheck(self, units: Sequence[int]) -> str:
        """Report no mismatch, because a model has only one backend and so no second code path to compare with."""
        await trio.lowlevel.checkpoint()
        return ""

    async def probes(self, unit: int, keys: Sequence[bytes]) -> tuple[bytes, ...]:
        """Return empty probes, because model servers expose no intermediate results."""
        await trio.lowlevel.checkpoint()
        return (b"",) * len(keys)

    def stop(self) -> None:
        """End `work` after the current response."""
        self._stopped = True

    def interrupt(self) -> None:
        """End `work` immediately and discard the current response. A running `repeat` is not affected."""
        self._generation_scope.cancel()

    async def copy(self, leaf: int, part: Part) -> ShownState:
        """Return a response with its Merkle proof, like `show`."""
        return await self.show(leaf, part)

    async def show(self, leaf: int, part: Part, slices: bytes = b"") -> ShownState:
        """Return a response with its Merkle proof. Raises LocalError if it has not been generated."""
        await trio.lowlevel.checkpoint()
        if not 0 <= leaf <= len(self._replies):
            raise LocalError(
                f"there is no response {leaf} among {len(self._replies)}", field="leaf", fix="run the job first"
            )
        reply = self._replies[leaf - 1] if leaf else None
        data = leaf_bytes(reply)
        parts = {part: data if part is Part.WEIGHTS else b""}
        return ShownState(parts, single(data), tree_of(self._replies).proof(leaf))

    async def _generate(self, units: int, emit: Emit | None) -> WorkDone:
        replies = list[Reply]()
        end_reason = "stopped"
        pieces = dict[int, list[TokensGenerated]]()  # by prompt index
        finished_replies = dict[int, Reply]()  # wait here for all earlier ones, because a claim has no holes

        async def on_piece(piece: TokensGenerated) -> None:
            pieces.setdefault(piece.prompt_index, []).append(piece)
            if piece.last:
                finished_replies[piece.prompt_index] = _join_pieces(pieces.pop(piece.prompt_index))
            while len(replies) in finished_replies and not scope.cancel_called:
                replies.append(finished_replies.pop(len(replies)))
                if emit is not None:
                    await emit(BatchDone(len(replies), 0, (), 0, 0))
                if self._stopped or len(replies) == units:
                    scope.cancel()

        with trio.CancelScope() as scope:
            if emit is not None:
                self._generation_scope = scope
            if emit is None and units <= len(self._replies):
                replies += self._replies[:units]
            elif units and not self._stopped:
                try:
                    async with self._open(self._task) as session:
                        await session.generate(on_piece)
                except LocalError as error:  # The model refuses a later prompt, and the earlier ones are still paid.
                    if not replies:
                        raise
                    end_reason = shortened(str(error))
        self._replies = tuple(replies)
        ended = "" if len(replies) == len(self._task.prompts) else end_reason
        result = encode(Replies(replies=self._replies))
        return WorkDone(len(replies), tree_of(replies).root, b"", result, fault=False, ended=ended)


def _join_pieces(pieces: list[TokensGenerated]) -> Reply:
    last = pieces[-1]
    tokens = [token for piece in pieces for token in piece.tokens]
    assert last.stop_reason is not None
    return Reply(
        text="".join(piece.text for piece in pieces),
        tokens=struct.pack(f"<{len(tokens)}I", *tokens),
        prompt_tokens=last.prompt_tokens,
        stop_reason=last.stop_reason,
        reasoning="".join(piece.reasoning for piece in pieces) or UNSET,
        calls=merge_calls(delta for piece in pieces for delta in piece.calls) or UNSET,
    )

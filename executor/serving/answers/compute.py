"""Implements the `Compute` port for batch inference jobs, using the models that a node serves.

Any node with the same model can verify its responses, so each model forms a pool. A model server that returns no logits
can neither verify nor be verified. Its responses are sold only in conversations, which have no jury.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial

from ....protocol.bounded_dict import BoundedDict
from ....protocol.contract.statements import model_pool
from ....protocol.errors import ExecutionFailed, LocalError
from ....protocol.evidence.replies import Reply
from ....protocol.inference import InferTask
from ....protocol.order import AnswerOrder, ConversationOrder, decode_order, order_hash
from ....protocol.ports.compute import Finding, InferenceSession, JudgingTask, Models, Order, RevealState
from ....protocol.units import Buffer
from ...text.model import check_task
from .judge import AnswerJudge
from .work import AnswerWork, ConversationTrial

_CACHED_JOBS_MAX = 16  # jobs whose responses stay in memory for a later session


class AnswerCompute:
    """Runs and verifies a node's batch inference jobs."""

    def __init__(self, models: Models) -> None:
        self._models = models
        self._active_work = list[AnswerWork]()
        self._reply_cache: BoundedDict[tuple[bytes, bytes], list[Reply]] = BoundedDict(
            _CACHED_JOBS_MAX
        )  # by job and order hash

    @property
    def pools(self) -> tuple[bytes, ...]:
        """One pool id for each model that is currently served."""
        return tuple(model_pool(offer.model) for offer in self._models.offers())

    @property
    def description(self) -> dict[str, str]:
        """The names of the served models."""
        return {"models": ", ".join(offer.name for offer in self._models.offers())}

    def discard_checkpoints(self, is_obsolete: Callable[[bytes], bool]) -> None:
        """Drop the cached responses of obsolete jobs."""
        for key in [key for key in self._reply_cache if is_obsolete(key[0])]:
            del self._reply_cache[key]

    def prepare(self) -> None:
        """Do nothing, because the registry already keeps its models loaded."""

    def interrupt(self) -> None:
        """End all running jobs immediately, discarding the responses in progress."""
        for work in self._active_work:
            work.interrupt()

    def work(self, order: Order) -> AbstractAsyncContextManager[AnswerWork]:
        """Open a worker's session for an order.

        For a conversation, the session can only run the trial. Entering raises RemoteError if the order cannot be
        decoded, and LocalError if it is of another kind or has invalid prompts. If the model is not served here,
        ExecutionFailed is raised when it is first needed.
        """
        return self._work(order)

    async def judge(self, order: Order, task: JudgingTask, result: Buffer, show: RevealState) -> Finding:
        """Verify a claim on a batch inference job. Raises the same errors as `work`."""
        decoded_order = _answer_order(order)
        return await AnswerJudge(partial(self._session, decoded_order), decoded_order.task).judge(task, bytes(result))

    @asynccontextmanager
    async def _work(self, order: Order) -> AsyncIterator[AnswerWork]:
        decoded_order = decode_order(order.encoded)
        if isinstance(decoded_order, ConversationOrder):
            dimensions = next(
                (offer.dimensions for offer in self._models.offers() if offer.model == decoded_order.model), 0
            )
            yield ConversationTrial(
                partial(self._session, decoded_order), decoded_order, dimensions, partial(self._is_warm, decoded_order)
            )
        else:
            decoded_order = _answer_order(order)
            key = order.job, order_hash(order.encoded)
            cached_replies = self._reply_cache.get(key) or []
            if order.job:
                self._reply_cache[key] = cached_replies
            work = AnswerWork(partial(self._session, decoded_order), decoded_order.task, cached_replies)
            self._active_work.append(work)
            try:
                yield work
            finally:
                self._active_work.remove(work)

    def _is_warm(self, order: ConversationOrder) -> bool:
        return all(offer.warm for offer in self._models.offers() if offer.model == order.model)

    def _session(
        self, order: AnswerOrder | ConversationOrder, task: InferTask
    ) -> AbstractAsyncContextManager[InferenceSession]:
        for offer in self._models.offers():
            if offer.model == order.model and not offer.judged and isinstance(order, AnswerOrder):
                raise ExecutionFailed(f"{offer.name} does not return logits, so its responses cannot be verified")
        return self._models.session(order.model, task)


def _answer_order(order: Order) -> AnswerOrder:
    decoded_order = decode_order(order.encoded)
    if not isinstance(decoded_order, AnswerOrder):
        raise LocalError("is not a batch of prompts", field="order", fix="use the executor for this kind of order")
    check_task(decoded_order.task)
    return decoded_order

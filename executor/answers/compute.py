"""The port `Compute` for jobs of prompts, over the models that a node serves.

Whoever has the same model can judge its answers, so each model is a pool. A model server that gives no logits can judge
nobody, and nobody could judge its answers: they are sold in conversations only, which no jury judges.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial

from ...protocol.bounded_dict import BoundedDict
from ...protocol.contract.statements import model_pool
from ...protocol.errors import ExecutionFailed, LocalError
from ...protocol.evidence.replies import Reply
from ...protocol.inference import InferTask
from ...protocol.order import AnswerOrder, ConversationOrder, decode_order, order_hash
from ...protocol.ports.compute import Finding, InferenceSession, JudgingTask, Models, Order, RevealState
from ...protocol.units import Buffer
from ..text.model import check_task
from .judge import AnswerJudge
from .work import AnswerWork, ConversationTry

_JOBS_KEPT = 16  # whose answers stay in memory for a later session


class AnswerCompute:
    """What a node answers and judges with."""

    def __init__(self, models: Models) -> None:
        self._models = models
        self._working = list[AnswerWork]()
        self._written: BoundedDict[tuple[bytes, bytes], list[Reply]] = BoundedDict(_JOBS_KEPT)  # by job and order hash

    @property
    def pools(self) -> tuple[bytes, ...]:
        """One for each model that is served right now."""
        return tuple(model_pool(offer.model) for offer in self._models.offers())

    @property
    def description(self) -> dict[str, str]:
        """The models by name."""
        return {"models": ", ".join(offer.name for offer in self._models.offers())}

    def discard_checkpoints(self, is_obsolete: Callable[[bytes], bool]) -> None:
        """Forget the answers of these jobs."""
        for key in [key for key in self._written if is_obsolete(key[0])]:
            del self._written[key]

    def prepare(self) -> None:
        """The registry keeps its models warm."""

    def interrupt(self) -> None:
        """End all jobs of prompts before the response that is being written."""
        for work in self._working:
            work.interrupt()

    def work(self, order: Order) -> AbstractAsyncContextManager[AnswerWork]:
        """A worker's session; for a conversation, one that can only try it. Entering raises RemoteError for bytes that
        are no order, LocalError for one of another kind or with impossible prompts. That the model is not served here
        shows when it is needed: ExecutionFailed."""
        return self._work(order)

    async def judge(self, order: Order, task: JudgingTask, result: Buffer, show: RevealState) -> Finding:
        """See the port; raises the same."""
        asked = _answer_order(order)
        return await AnswerJudge(partial(self._session, asked), asked.task).judge(task, bytes(result))

    @asynccontextmanager
    async def _work(self, order: Order) -> AsyncIterator[AnswerWork]:
        asked = decode_order(order.encoded)
        if isinstance(asked, ConversationOrder):
            dimensions = next((one.dimensions for one in self._models.offers() if one.model == asked.model), 0)
            yield ConversationTry(partial(self._session, asked), asked, dimensions, partial(self._is_warm, asked))
        else:
            asked = _answer_order(order)
            key = order.job, order_hash(order.encoded)
            written = self._written.get(key) or []
            if order.job:
                self._written[key] = written
            self._working.append(work := AnswerWork(partial(self._session, asked), asked.task, written))
            try:
                yield work
            finally:
                self._working.remove(work)

    def _is_warm(self, order: ConversationOrder) -> bool:
        return all(one.warm for one in self._models.offers() if one.model == order.model)

    def _session(
        self, order: AnswerOrder | ConversationOrder, task: InferTask
    ) -> AbstractAsyncContextManager[InferenceSession]:
        for offer in self._models.offers():
            if offer.model == order.model and not offer.judged and isinstance(order, AnswerOrder):
                raise ExecutionFailed(f"{offer.name} does not return logits, so its responses cannot be verified")
        return self._models.session(order.model, task)


def _answer_order(order: Order) -> AnswerOrder:
    asked = decode_order(order.encoded)
    if not isinstance(asked, AnswerOrder):
        raise LocalError("is not a batch of prompts", field="order", fix="use the executor for this kind of order")
    check_task(asked.task)
    return asked

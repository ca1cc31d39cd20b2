"""Implements the `Compute` port for batch inference jobs, using the models that a node serves.

Nodes with the same model and engine can verify each other's responses, so they form a pool. A model server that returns
no logits can neither verify nor be verified. Its responses are sold only in conversations, which have no jury.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from typing import Protocol, runtime_checkable

from msgspec import structs

from ...protocol.errors import ExecutionFailed, LocalError
from ...protocol.evidence.replies import check_job_size, open_replies
from ...protocol.inference import InferTask
from ...protocol.language_model import check_task
from ...protocol.order import AnswerOrder, decode_order, order_hash
from ...protocol.pool_ids import inference_pool, is_replayed
from ...protocol.ports.compute import Finding, InferenceSession, JudgingTask, Models, Order, RevealState
from ...protocol.units import Buffer
from .judge import AnswerJudge
from .work import AnswerWork

_DEFAULT_DATE = "2026-01-01"  # for the chat template if an order has no date, because the nodes' clocks differ


@runtime_checkable
class _LimitsJobs(Protocol):
    """Models that give a job a shorter context than a conversation."""

    def job_session(self, model: bytes, task: InferTask) -> AbstractAsyncContextManager[InferenceSession]: ...


class AnswerCompute:
    """Runs and verifies a node's batch inference jobs."""

    def __init__(self, models: Models) -> None:
        self._models = models
        self._active_work = list[AnswerWork]()

    @property
    def pools(self) -> tuple[bytes, ...]:
        """The pools of the models that are currently served."""
        return tuple(pool for offer in self._models.offers() for pool in offer.pools)

    @property
    def description(self) -> dict[str, str]:
        """The names of the served models."""
        return {"models": ", ".join(offer.name for offer in self._models.offers())}

    def discard_checkpoints(self, is_obsolete: Callable[[bytes], bool]) -> None:
        """Do nothing, because a job's responses are stored only with its claim."""

    def prepare(self, within_s: float = 0.0) -> None:
        """Do nothing, because the registry already keeps its models loaded."""

    def interrupt(self) -> None:
        """End all running jobs immediately, discarding the responses in progress."""
        for work in self._active_work:
            work.interrupt()

    def work(self, order: Order) -> AbstractAsyncContextManager[AnswerWork]:
        """Open a worker's session for an order.

        Entering raises RemoteError if the order cannot be decoded, and LocalError if it is of another kind or has
        invalid prompts. If the model is not served here, ExecutionFailed is raised when it is first needed.
        """
        return self._work(order)

    async def judge(self, order: Order, task: JudgingTask, result: Buffer, show: RevealState) -> Finding:
        """Verify a claim on a batch inference job. Raises the same errors as `work`."""
        decoded_order = _answer_order(order)
        return await AnswerJudge(partial(self._session, decoded_order), decoded_order.task).judge(task, bytes(result))

    @asynccontextmanager
    async def _work(self, order: Order) -> AsyncIterator[AnswerWork]:
        decoded_order = _answer_order(order)
        work = AnswerWork(
            partial(self._session, decoded_order),
            decoded_order.task,
            open_replies(order.claimed_result) if order.claimed_result else (),
            is_batched=is_replayed(inference_pool(decoded_order.model, decoded_order.engine)),
        )
        self._active_work.append(work)
        try:
            yield work
        finally:
            self._active_work.remove(work)

    @asynccontextmanager
    async def _session(self, order: AnswerOrder, task: InferTask) -> AsyncIterator[InferenceSession]:
        self._check_engine(order)
        open_session = self._models.job_session if isinstance(self._models, _LimitsJobs) else self._models.session
        async with open_session(order.model, task) as session:
            self._check_engine(order)  # the sampler is tested when the model loads
            yield session

    def _check_engine(self, order: AnswerOrder) -> None:
        """Raise ExecutionFailed unless this node computes the order as the other nodes of its pool do."""
        for offer in self._models.offers():
            if offer.model == order.model and not offer.judged:
                raise ExecutionFailed(f"{offer.name} does not return logits, so its responses cannot be verified")
            if offer.model == order.model and offer.engine != order.engine:
                raise ExecutionFailed(f"the order is for another inference engine than this node's {offer.engine}")


def _answer_order(order: Order) -> AnswerOrder:
    decoded_order = decode_order(order.encoded)
    if not isinstance(decoded_order, AnswerOrder):
        raise LocalError("is not a batch of prompts", field="order", fix="use the executor for this kind of order")
    check_task(decoded_order.task)
    check_job_size(decoded_order.task)
    # The salt keeps a job's cached prompts from all other jobs and conversations, whatever salt its buyer chose.
    salt = order_hash(order.encoded).hex()
    task = structs.replace(decoded_order.task, date=decoded_order.task.date or _DEFAULT_DATE, salt=salt)
    return structs.replace(decoded_order, task=task)

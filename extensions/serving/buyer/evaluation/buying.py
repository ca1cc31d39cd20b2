"""Buys the responses of an evaluation in conversations, as a chat does."""

from __future__ import annotations

from dataclasses import dataclass, replace

import trio

from .....client.record.lineage import start_of
from .....client.record.scores import add_score
from .....client.requester.session import JobSession
from .....common.screen import print_notes
from .....protocol.contract.money import earned
from .....protocol.errors import CyxError, LocalError, TransientError
from .....protocol.inference import InferTask, max_billable_tokens
from .....protocol.units import MicroCyx, format_cyx
from .....scheduler.buyer.terms import JobTerms
from .....scheduler.wire.supervision import plain_nursery
from ...conversations.buyer import Conversation
from ...router.providers import HostedModel, ModelProviders
from ..chat.adapter_folder import read_adapter
from ..chat.connecting import ChatConnector
from ..chat.job_adapter import AdapterName
from ..chat.naming import resolve_model
from .evaluator import CONCURRENCY_MAX, Evaluation, Evaluator, TaskQueue
from .trained import find_run, step_of, trained_prompts

FAILED_ATTEMPTS_MAX = 3
_TASKS_PER_CONTRACT_MIN = 8  # Fewer are not worth another contract's fees.


async def buy_evaluation(
    session: JobSession, source: str | HostedModel, evaluator: Evaluator, terms: JobTerms
) -> Evaluation:
    """Ask an adapter and then what it started from, and add the score to its run's record.

    Raises LocalError, or TransientError if the nodes are busy or fail.
    """
    started_at = trio.current_time()
    sellers = await session.service.resolve(terms.sellers)
    adapter = await resolve_model(session, source, sellers)
    if (
        not isinstance(adapter, HostedModel)
        or adapter.source.adapter is None
        or AdapterName.parse(adapter.name).is_base
    ):
        fix = "give an adapter's folder, or a fine-tuning's id or run name"
        raise LocalError("is a model without an adapter", field="adapter", fix=fix)
    record, folder = find_run(session.job_index, adapter.name)
    evaluator.leave_out(trained_prompts(record, folder))
    if evaluator.is_trained_on:
        print_notes(
            ["the adapter was trained on these prompts, so there will be no verdict; give data that it has not seen"]
        )
    if (start := start_of(record)) is None:
        base = AdapterName.parse(f"{adapter.name}:base").select(adapter)
    else:
        evaluator.baseline = "starting adapter"
        base = await trio.to_thread.run_sync(read_adapter, start, f"{adapter.name}:start")
        base = replace(base, trainer=adapter.trainer, only=adapter.only)
    for model, queue in (adapter, evaluator.tuned), (base, evaluator.base):
        connector = ChatConnector(session.service, model, sellers, started_at)
        await QueueBuyer(connector, queue, evaluator, terms.budget).run()
    result = evaluator.result()
    if record is not None and not evaluator.is_trained_on:
        try:
            add_score(record, evaluator.score(result, step_of(adapter.name)))
        except LocalError as error:  # The responses are paid, so they are still shown.
            print_notes([f"the score is not stored: {error}"])
    return result


@dataclass(slots=True)
class QueueBuyer:
    """Answers one model's tasks. With a `budget`, it has one contract at a time, which may use all that is left."""

    connector: ChatConnector
    queue: TaskQueue
    evaluator: Evaluator
    budget: MicroCyx
    _failure: CyxError | None = None

    async def run(self) -> None:
        failed_attempts = 0
        while tasks_left := len(self.queue.pending):
            providers = await self._attempt()
            if self.budget and self.queue.pending:
                next_cost = providers.cost(max_billable_tokens(providers.fitted(self.queue.pending[0][1])))
                if self.evaluator.cost_micro_cyx + next_cost > self.budget:
                    raise self._budget_error()
            failed_attempts += len(self.queue.pending) == tasks_left
            if failed_attempts == FAILED_ATTEMPTS_MAX:
                raise self._failure or self._budget_error()

    async def _attempt(self) -> ModelProviders:
        longest = max((task for _, task in self.queue.pending), key=max_billable_tokens)
        budget = MicroCyx(max(1, self.budget - self.evaluator.cost_micro_cyx) if self.budget else 0)
        # The first conversation closes before the others are awaited, since they may be waiting for its place.
        async with plain_nursery() as nursery, self.connector.connect(budget, longest) as (providers, conversation):
            count = min(providers.max_concurrency, CONCURRENCY_MAX, len(self.queue.pending) // _TASKS_PER_CONTRACT_MIN)
            for _ in range(0 if budget else count - 1):
                nursery.start_soon(self._add_conversation, providers, longest)
            await self._drain(providers, conversation)
        return providers

    async def _add_conversation(self, providers: ModelProviders, longest: InferTask) -> None:
        try:
            async with replace(self.connector, model=providers).connect(MicroCyx(0), longest) as (_, conversation):
                await self._drain(providers, conversation)
        except CyxError as error:  # The first conversation can do all the work, and raises any lasting error.
            self._failure = error

    async def _drain(self, providers: ModelProviders, conversation: Conversation) -> None:
        async def ask(task: InferTask) -> tuple[str, bool]:
            response = await conversation.ask(providers.fitted(task))
            return response.text, response.outcome in ("length", "context")

        try:
            await self.queue.drain(ask, lambda task: conversation.usage.covers(providers.fitted(task)))
        except TransientError as error:
            self.connector.record_failure(conversation.contract.worker, error)
            self._failure = error
        finally:
            self.evaluator.charge(earned(conversation.contract.terms, conversation.usage.units))

    def _budget_error(self) -> LocalError:
        cost = format_cyx(self.evaluator.cost_micro_cyx)
        message = f"does not cover the next response; {self.evaluator.progress:.0%} of them have cost {cost} CYX"
        return LocalError(message, field="budget", fix="raise it, or lower limit or max_tokens")

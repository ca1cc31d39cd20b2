"""Buys the responses of an evaluation in conversations, as a chat does."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace

import trio

from .....client.requester.session import JobSession
from .....protocol.contract.money import earned
from .....protocol.errors import CyxError, LocalError, PromptError, TransientError
from .....protocol.inference import InferTask, max_billable_tokens
from .....protocol.units import MicroCyx, format_cyx
from .....scheduler.buyer.terms import JobTerms
from .....scheduler.wire.supervision import plain_nursery
from ...conversations.buyer import Conversation
from ...router.providers import HostedModel, ModelProviders
from ..chat.connecting import ChatConnector

CONCURRENCY_MAX = 4
FAILED_ATTEMPTS_MAX = 3
_TASKS_PER_CONTRACT_MIN = 8  # Fewer are not worth another contract's fees.


@dataclass(frozen=True, slots=True)
class Response:
    text: str
    is_cut_off: bool = False
    is_too_long: bool = False  # The prompt exceeds the model's context.


@dataclass(frozen=True, slots=True)
class Responses:
    responses: list[list[Response]]  # by request and task
    cost_micro_cyx: int
    notes: list[str]


async def buy_responses(
    session: JobSession,
    requests: Sequence[tuple[HostedModel, Sequence[InferTask]]],
    terms: JobTerms,
    *,
    what: str = "",
    on_progress: Callable[[float], None] = lambda share: None,
) -> Responses:
    """Ask each model its tasks. Raises LocalError, or TransientError if the nodes are busy or fail."""
    started_at = trio.current_time()
    sellers = await session.service.resolve(terms.sellers)
    tally = _Tally(sum(len(tasks) for _, tasks in requests), on_progress)
    responses = []
    for model, tasks in requests:
        connector = ChatConnector(session.service, model, sellers, started_at)
        buyer = QueueBuyer(connector, deque(enumerate(tasks)), tally, terms.budget)
        await buyer.run()
        responses.append([buyer.responses[index] for index in range(len(tasks))])
    return Responses(responses, tally.cost_micro_cyx, [])


@dataclass(slots=True)
class _Tally:
    total: int
    on_progress: Callable[[float], None]
    done: int = 0
    cost_micro_cyx: int = 0


@dataclass(slots=True)
class QueueBuyer:
    """Answers one model's tasks. With a `budget`, it has one contract at a time, which may use all that is left."""

    connector: ChatConnector
    pending: deque[tuple[int, InferTask]]
    tally: _Tally
    budget: MicroCyx
    responses: dict[int, Response] = field(default_factory=dict)
    _failure: CyxError | None = None

    async def run(self) -> None:
        failed_attempts = 0
        while tasks_left := len(self.pending):
            providers = await self._attempt()
            if self.budget and self.pending:
                next_cost = providers.cost(max_billable_tokens(providers.fitted(self.pending[0][1])))
                if self.tally.cost_micro_cyx + next_cost > self.budget:
                    raise self._budget_error()
            failed_attempts += len(self.pending) == tasks_left
            if failed_attempts == FAILED_ATTEMPTS_MAX:
                raise self._failure or self._budget_error()

    async def _attempt(self) -> ModelProviders:
        longest = max((task for _, task in self.pending), key=max_billable_tokens)
        budget = MicroCyx(max(1, self.budget - self.tally.cost_micro_cyx) if self.budget else 0)
        # The first conversation closes before the others are awaited, since they may be waiting for its place.
        async with plain_nursery() as nursery, self.connector.connect(budget, longest) as (providers, conversation):
            count = min(providers.max_concurrency, CONCURRENCY_MAX, len(self.pending) // _TASKS_PER_CONTRACT_MIN)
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
        try:
            while self.pending and conversation.usage.covers(providers.fitted(self.pending[0][1])):
                index, task = self.pending.popleft()
                try:
                    response = await conversation.ask(providers.fitted(task))
                    self.responses[index] = Response(response.text, response.outcome in ("length", "context"))
                except PromptError as error:
                    if not error.is_too_long:
                        raise
                    self.responses[index] = Response("", is_too_long=True)
                finally:
                    if index not in self.responses:
                        self.pending.appendleft((index, task))
                self.tally.done += 1
                self.tally.on_progress(self.tally.done / self.tally.total)
        except TransientError as error:
            self.connector.record_failure(conversation.contract.worker, error)
            self._failure = error
        finally:
            self.tally.cost_micro_cyx += earned(conversation.contract.terms, conversation.usage.units)

    def _budget_error(self) -> LocalError:
        cost = format_cyx(self.tally.cost_micro_cyx)
        message = (
            f"does not cover the next response; {self.tally.done / self.tally.total:.0%} of them have cost {cost} CYX"
        )
        return LocalError(message, field="budget", fix="raise it, or lower limit or max_tokens")

"""`buy_responses`, which buys the responses of an evaluation as one job, for the command, Python and the studio.

The job waits for its turn (`turns.py`), and sends each model's prompts in batches through the router, which replaces a
failed worker. A batch is stored before it is paid (`stored.py`), so nothing that interrupts the job costs anything
twice.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from functools import partial

from msgspec import structs

from .....client.requester.session import JobSession
from .....protocol.contract.money import earned
from .....protocol.envelope import codec
from .....protocol.errors import CyxError, PromptError, TransientError
from .....protocol.inference import InferTask, max_billable_tokens
from .....protocol.limits.compute import PREDICT_MAX
from .....protocol.limits.conversation import BATCH_MAX_BYTES, BATCH_TASKS_MAX
from .....protocol.limits.shared import MICRO
from .....protocol.units import MicroCyx, NodeId
from .....scheduler.buyer.auction.sellers import Sellers
from .....scheduler.buyer.terms import JobTerms
from .....scheduler.buyer.waiting import with_deadline
from .....scheduler.wire.supervision import plain_nursery
from ...conversations.buyer import Conversation
from ...conversations.usage import MeteredResponse
from ...router.hosts import OnProgress, limited_sellers
from ...router.providers import HostedModel, ModelProviders
from ...router.router import Router, open_router
from .places import open_places
from .record import RESUME_HINT, EvaluationJob, OnStage
from .stored import Response, ResponseStore, model_key, task_key
from .turns import Turns

BATCH_OUTPUT_TOKENS = 32_768  # Bounds the work that a killed node takes with it, unless sequences would stay idle.
RESUMING = "resuming"  # The label of the line about stored responses.
Request = tuple[HostedModel, Sequence[InferTask]]


@dataclass(frozen=True, slots=True)
class Responses:
    """The responses to each request's tasks. `cost_micro_cyx` leaves out those that an earlier job has paid for."""

    responses: list[list[Response]]
    cost_micro_cyx: int
    notes: list[str]


@dataclass(frozen=True, slots=True)
class Payer:
    """A gateway's API key, or by default the home's owner. Payers share neither responses nor prefix caches."""

    key: str = ""
    contract_budget: int = 0  # The gateway's maximum price of one contract.
    remaining: Callable[[], float] = lambda: math.inf
    reserve: Callable[[int], AbstractAsyncContextManager[object]] = lambda cost: nullcontext()
    charge: Callable[[MicroCyx], None] = lambda cost: None


@dataclass(frozen=True, slots=True)
class Observer:
    """Is told an evaluation's waits, the preparation of its models, and the share of the responses that it has."""

    on_stage: OnStage = lambda label, text: None
    on_load_progress: OnProgress = lambda progress: None
    on_progress: Callable[[float], None] = lambda fraction: None


async def buy_responses(
    session: JobSession,
    requests: Sequence[Request],
    terms: JobTerms,
    *,
    what: str = "",
    payer: Payer = Payer(),
    observer: Observer = Observer(),
) -> Responses:
    """Return each model's responses to its tasks, and buy those that are not stored. `what` describes the job.

    Raises LocalError, TransientError if all nodes fail, and EvaluationCancelled.
    """
    service = session.service
    job = EvaluationJob(service.party, observer.on_stage)
    models = [ModelTasks(model, tasks) for model, tasks in requests]
    async with job.running(what or "evaluation", terms), open_places(service.party) as places:
        job.note_queue_id(places.queue_id)
        terms = with_deadline(replace(terms, sellers=await service.resolve(terms.sellers)), service.party.wire.clock)
        store = ResponseStore(session.folder, job.name)
        try:
            async with open_router(
                service,
                JobTerms(budget=terms.budget),
                contract_budget=payer.contract_budget,
                is_in_server=session.is_server,
            ) as router:
                turns = Turns(router.hosts, places, job, terms)
                buyer = ResponseBuyer(job, turns, router, store, payer, observer, models)
                await buyer.run()
        except BaseException:  # Also after Ctrl-C, when the router has paid for the last complete responses.
            if store.batch_count:
                done, total = _counts(models)
                observer.on_stage("stored", f"{done:,} of {total:,} responses are kept; {RESUME_HINT}")
            raise
    responses = [[model.responses[key] for key in model.keys] for model in models]
    return Responses(responses, job.cost_micro_cyx, buyer.notes)


class ModelTasks:
    """One model's tasks, which are `missing` until they have a response. Equal tasks are asked once."""

    def __init__(self, model: HostedModel, tasks: Sequence[InferTask]) -> None:
        self.model = model
        tasks = list(map(model.as_trained, tasks))
        self.keys = list(map(task_key, tasks))
        self.missing = dict(zip(self.keys, tasks, strict=True))
        self.responses = dict[bytes, Response]()

    def add(self, responses: dict[bytes, Response]) -> int:
        """Take the responses that are missing, and return their number."""
        keys = self.missing.keys() & responses.keys()
        for key in keys:
            del self.missing[key]
            self.responses[key] = responses[key]
        return len(keys)


def _counts(models: Sequence[ModelTasks]) -> tuple[int, int]:
    """Return the number of responses that an evaluation has, and the number that it needs."""
    done = sum(len(tasks.responses) for tasks in models)
    return done, done + sum(len(tasks.missing) for tasks in models)


@dataclass(slots=True)
class ResponseBuyer:
    """Asks one model after another, while the node prepares the next."""

    job: EvaluationJob
    turns: Turns
    router: Router
    store: ResponseStore
    payer: Payer
    observer: Observer
    models: list[ModelTasks]
    _reused: Counter[str] = field(default_factory=Counter)  # The number of responses, by the job that has stored them.
    _storage_error: OSError | None = None

    @property
    def notes(self) -> list[str]:
        notes = []
        if self._reused:
            jobs = " ".join(self._reused)
            notes.append(f"{self._reuse_text()}; `cyxnode job delete {jobs}` forgets them")
        if self._storage_error is not None:
            notes.append(f"the responses could not be stored: {self._storage_error.strerror}")
        return notes

    async def run(self) -> None:
        self.store.prune()
        self._reuse(self.models)
        for tasks in self.models:
            if tasks.missing:
                tasks.model = await self.router.hosts.store(tasks.model)
        for index, tasks in enumerate(self.models):
            if tasks.missing:
                use_turn = partial(self._use_turn, tasks, self.models[index + 1 :])
                await self.router.run_in_turns(tasks.model, self.turns, use_turn, self.observer.on_load_progress)

    async def _use_turn(self, tasks: ModelTasks, later: Sequence[ModelTasks], providers: ModelProviders) -> None:
        """Ask one node for all missing responses. Raises TransientError if the turn ends before that."""
        (node,) = providers.nodes
        async with plain_nursery() as nursery:
            if (following := next((other for other in later if other.missing), None)) is not None:
                nursery.start_soon(self._prepare_early, following.model, node)
            self._reuse([tasks], providers.model)  # Another process may have bought some meanwhile.
            while tasks.missing:
                if not self.turns.places.by_node[node].has_turn:
                    raise TransientError("the evaluation's turn has ended")
                longest = max(map(providers.fitted, tasks.missing.values()), key=max_billable_tokens)
                await self.router.run(providers, longest, partial(self._ask_batch, tasks))
            nursery.cancel_scope.cancel()

    async def _prepare_early(self, model: HostedModel, node: NodeId) -> None:
        if limited_sellers(model, self.turns.terms.sellers).admit(node):
            with suppress(CyxError):  # The model's own turn reports that.
                await self.router.hosts.prepare(model, Sellers(only=frozenset({node})))

    async def _ask_batch(self, tasks: ModelTasks, providers: ModelProviders, conversation: Conversation) -> None:
        """Buy as many of the missing responses as one batch holds. Raises the error of the first that has failed."""
        contract = conversation.contract
        if not (batch := self._next_batch(tasks, providers, conversation)):
            return

        def keep(responses: Sequence[MeteredResponse], units: int) -> None:
            self._keep(tasks, providers.model, contract.worker, dict(zip(batch, responses, strict=True)))
            self.payer.charge(self.job.set_cost(contract, earned(contract.terms, units)))

        def on_response(index: int) -> None:
            self.turns.has_run = True
            self._show_progress(index + 1)

        self.job.set_blocker(None)
        max_units = sum(map(conversation.usage.max_units, batch.values()))
        async with self.payer.reserve(earned(contract.terms, max_units)):
            try:
                responses = await conversation.ask_batch(list(batch.values()), keep, on_response)
            finally:
                if wait_s := conversation.grace_s:
                    self.observer.on_stage("stopping", f"the responses in progress get up to {wait_s:.0f} s to finish")
        errors = (response.error for key, response in zip(batch, responses, strict=True) if key in tasks.missing)
        if (error := next(errors, None)) is not None:
            await self.turns.places.refresh(contract.worker)
            if self.turns.places.by_node[contract.worker].has_turn:  # A pause, or the end of the turn, is no failure.
                raise error

    def _next_batch(
        self, tasks: ModelTasks, providers: ModelProviders, conversation: Conversation
    ) -> dict[bytes, InferTask]:
        """Return the first missing task, and those after it that fit the batch, the contract and the budgets."""
        usage = conversation.usage
        funds = min(self.payer.remaining(), self.router.connector.budget.left)
        batch = dict[bytes, InferTask]()
        size = tokens = units = 0
        for key, task in tasks.missing.items():
            task = structs.replace(providers.fitted(task), salt=self.payer.key)
            size += len(codec.encode(task))
            tokens += task.num_predict
            units += usage.max_units(task)
            tokens_max = PREDICT_MAX if len(batch) < 2 * providers.max_concurrency else BATCH_OUTPUT_TOKENS
            is_full = len(batch) == BATCH_TASKS_MAX or size > BATCH_MAX_BYTES or tokens > tokens_max
            is_too_dear = earned(conversation.contract.terms, units) > funds
            if batch and (is_full or is_too_dear or units > usage.units_left):
                break
            batch[key] = task
        return batch

    def _keep(self, tasks: ModelTasks, served_id: bytes, node: NodeId, batch: dict[bytes, MeteredResponse]) -> None:
        paid = {
            key: Response(response.text, is_cut_off=response.outcome in ("length", "context"))
            for key, response in batch.items()
            if response.error is None
        }
        try:
            if paid:
                self.store.add(self._model_key(tasks.model, served_id), node, paid)
        except OSError as error:  # A full disk must not withhold the responses.
            self._storage_error = error
        tasks.add(paid)
        for key, response in batch.items():
            if isinstance(response.error, PromptError) and response.error.is_too_long:
                tasks.add({key: Response("", is_too_long=True)})
        self._show_progress()

    def _reuse(self, models: Sequence[ModelTasks], served_id: bytes = b"") -> None:
        """Take the stored responses of nodes that the evaluation could ask, and say so."""
        members = self.turns.places.party.wire.members

        def admits(node: NodeId) -> bool:
            return self.turns.terms.sellers.admit(node) and members.admits(node)

        earlier_count = self._reused.total()
        for tasks in models:
            for job, responses in self.store.find(self._model_key(tasks.model, served_id), admits):
                self._reused += Counter({job: tasks.add(responses)})
        if self._reused.total() > earlier_count:
            self.observer.on_stage(RESUMING, self._reuse_text())
        self._show_progress()

    def _model_key(self, model: HostedModel, served_id: bytes) -> str:
        is_pinned = model.source.uploaded or re.fullmatch("[0-9a-f]{40}", model.source.revision)
        return model_key(model, self.payer.key, b"" if is_pinned else served_id)

    def _reuse_text(self) -> str:
        counts = f"{self._reused.total():,} of {_counts(self.models)[1]:,} responses"
        return f"{counts} are stored from {', '.join(self._reused)}, and are not bought again"

    def _show_progress(self, unpaid_count: int = 0) -> None:
        done, total = _counts(self.models)
        fraction = min(1.0, (done + unpaid_count) / max(1, total))
        self.turns.places.progress_ppm = int(MICRO * fraction)
        self.job.set_progress(fraction)
        self.observer.on_progress(fraction)

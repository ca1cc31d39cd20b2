"""Resolves model names and builds inference requests from the offers of live nodes.

Inference work is announced as the MFLOP that would take equally long at a public reference speed, and each node
converts that into a price. The duration assumes the slowest node that serves the model, so that all nodes can bid.
"""

from __future__ import annotations

import os
import re
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass, field, replace
from datetime import datetime
from functools import partial
from statistics import median_high, median_low

import trio
from msgspec import UNSET, UnsetType, structs

from ....client.limits import TOKENS_READ_PER_S_ASSUMED
from ....common.text import duration_text, plain
from ....protocol.errors import LocalError
from ....protocol.evidence.replies import check_job_size
from ....protocol.inference import InferTask, max_billable_tokens
from ....protocol.limits.compute import (
    GENERATED_TOKEN_UNITS,
    MODEL_NAME_MAX_CHARS,
    PROMPT_TOKEN_UNITS,
    TOKENS_PER_S_ASSUMED,
)
from ....protocol.limits.shared import MICRO
from ....protocol.limits.trade import REFERENCE_MFLOP_PER_S, UNITS_MAX
from ....protocol.messages.hosting import HubModel
from ....protocol.messages.presence import Capability, ModelOffer
from ....protocol.order import AnswerOrder, ConversationOrder
from ....protocol.units import Buffer, MicroCyx, NodeId
from ....scheduler.buyer.auction.sellers import ANYBODY, Sellers
from ....scheduler.buyer.draft import Draft, current_draft, drafting
from ....scheduler.buyer.log.blocker import Blocker, BlockerCause
from ....scheduler.buyer.named_nodes import absence_error, find_named_nodes
from ....scheduler.buyer.request import JobRequest, OrderSize
from ....scheduler.buyer.service import BuyerService
from ....scheduler.buyer.terms import JobTerms
from ....scheduler.buyer.waiting import with_deadline
from ....scheduler.wire.party import Party
from ..models.home_registry import PRIVATE_PREFIX

OWN_MODEL_HINT = "for a fine-tuning of yours, give its job's id or run name"
FIND_TIMEOUT_S = 10.0
FIND_REGISTERED_TIMEOUT_S = 45.0  # for a model of this home's registry, which a running node may not have announced yet
POLL_INTERVAL_S = 0.5
NAMES_SHOWN_MAX = 8
ID_DIGITS_MIN = 8
CONVERSATION_S = 600.0
"""The generation time that a conversation without a budget reserves. Unused time is not paid."""
CONVERSATION_UNITS_MIN = 256  # Release 0.5.0 declines a conversation that is smaller than its own trial.
FIRST_TOKEN_S = 1.0  # allowance for the time to first token on a busy node
Offers = Mapping[NodeId, Capability]  # what each live node offers


@dataclass(frozen=True, slots=True)
class HostedModel:
    """A hub model, with or without the buyer's adapter, that a node prepares on request."""

    name: str
    source: HubModel
    weights: Buffer = field(default=b"", repr=False)  # the adapter's file, until it is in the blob store
    thinking: bool | UnsetType = UNSET  # the chat template's reasoning switch in training
    trainer: NodeId | None = None
    only: frozenset[NodeId] = frozenset()  # the nodes to which its training was limited
    may_use_token: bool = True  # False for a gateway's added key, which gets no gated model on the owner's token

    @property
    def is_private(self) -> bool:
        """Whether it is a private model of the buyer's own registry, which only that home's nodes have."""
        return self.source.repository.startswith(PRIVATE_PREFIX)


@dataclass(frozen=True, slots=True)
class ModelProviders:
    """A model and the nodes that serve it. `sellers` restricts which nodes may get the job.

    A `hosted` model has no nodes, and so no offer, context or price, until a node has prepared it.
    """

    name: str
    model: bytes
    nodes: Mapping[NodeId, ModelOffer]
    sellers: Sellers = ANYBODY
    hosted: HostedModel | None = None

    def fitted(self, task: InferTask) -> InferTask:
        """Limit a task's output to the context, and give it an adapter's reasoning switch unless it has its own."""
        thinking = self.hosted.thinking if self.hosted is not None and task.thinking is UNSET else task.thinking
        return structs.replace(task, num_predict=min(task.num_predict, self.context), thinking=thinking)

    @property
    def offer(self) -> ModelOffer:
        """The offer of an arbitrary one of the nodes."""
        return next(iter(self.nodes.values()))

    @property
    def context(self) -> int:
        """The nodes' median context length in tokens, which covers prompt and completion."""
        return median_high(offer.context_length for offer in self.nodes.values())

    @property
    def max_concurrency(self) -> int:
        """The number of conversations that all nodes together can serve concurrently."""
        return sum(offer.at_once for offer in self.nodes.values())

    def quantisation_on(self, worker: NodeId) -> str:
        """Return the quantisation that a worker has announced, with only the characters that such a name has."""
        return re.sub(r"[^A-Za-z0-9_.-]", "", self.nodes.get(worker, self.offer).quantisation)

    def verifiers_of(self, worker: NodeId, tokens: int) -> frozenset[NodeId]:
        """Return the other nodes that would compute a worker's prompt and response of this length in the same way."""
        if worker not in self.nodes or (engine := self.nodes[worker].engine) == "":
            return frozenset()
        context = self.nodes[worker].context_length
        return frozenset(
            node
            for node, offer in self.nodes.items()
            if offer.engine == engine
            and node != worker
            and (offer.context_length == context or tokens < min(offer.context_length, context))
        )

    def cost(self, tokens: int) -> int:
        """Return the nodes' median price for `tokens` billable tokens, in micro-CYX."""
        return median_low(offer.cost(tokens) for offer in self.nodes.values())

    @property
    def dimensions(self) -> int:
        """The median embedding size that the nodes announce, or 0 for a text generation model."""
        return median_low(offer.dimensions for offer in self.nodes.values()) if self.nodes else 0

    @property
    def judged(self) -> bool:
        """Whether most nodes announce that jurors can verify the model's completions."""
        return self.hosted is None and median_low(offer.judged for offer in self.nodes.values())


async def find_model(
    service: BuyerService,
    name: str,
    *,
    nodes: int = 1,
    judged: bool = False,
    only: frozenset[NodeId] = frozenset(),
    within_s: float = FIND_TIMEOUT_S,
    takes_runs: bool = False,
) -> ModelProviders:
    """Find a text generation model by name or id, waiting up to `within_s` for `nodes` nodes to serve it.

    A non-empty `only` restricts the search to those nodes. Raises LocalError if no node serves the model in time, if it
    is an embedding model, or if `judged` is set and jurors cannot verify it. With `takes_runs`, the error says that the
    caller also accepts the buyer's own fine-tunings.
    """
    exchange = service.presence.exchange
    offers: Offers = {}
    with trio.move_on_after(within_s):
        while True:
            await exchange.survey()  # buyers do not receive presence gossip
            if only.isdisjoint(service.presence.alive()):
                await find_named_nodes(service.presence, only)
            offers = restrict_to(service.presence.alive(), only)
            providers = model_named(name, offers)
            if providers is not None and len(providers.nodes) >= nodes:
                break
            await trio.sleep(POLL_INTERVAL_S)
    providers = model_named(name, offers)
    if providers is None:
        if (absence := absence_error(only, offers)) is not None:
            raise absence
        fix = alternative_models(offers) + f"; {OWN_MODEL_HINT}" * takes_runs
        raise LocalError(f"no {'named ' * bool(only)}node serves {plain(name)}", field="model", fix=fix)
    return replace(check_model_kind(providers, offers, judged=judged), sellers=Sellers(only=only))


def restrict_to(offers: Offers, only: frozenset[NodeId]) -> Offers:
    """Return the offers of the nodes in `only`, or all offers if `only` is empty."""
    return {node: offer for node, offer in offers.items() if node in only} if only else offers


def check_model_kind(
    providers: ModelProviders, offers: Offers, *, vectors: bool = False, judged: bool = False
) -> ModelProviders:
    """Return `providers` if the model is of the requested kind, or raise a LocalError that lists alternatives.

    `vectors` requests an embedding model instead of text generation, and `judged` a model that jurors can verify.
    """
    if vectors and not providers.dimensions:
        problem = "is a text generation model, not an embedding model"
    elif providers.dimensions and not vectors:
        problem = "is an embedding model and cannot generate text"
    elif judged and providers.hosted is not None:
        problem = "is served by one node on request, so jurors cannot verify it"
    elif judged and not providers.judged:
        problem = "runs on a server that returns no logits, so jurors cannot verify it as min_jurors demands"
    else:
        return providers
    fix = alternative_models(offers, vectors=vectors, judged=judged)
    raise LocalError(f"{plain(providers.name)} {problem}", field="model", fix=fix)


def model_named(name: str, offers: Offers, preferred_id: bytes = b"") -> ModelProviders | None:
    """Return the model that live nodes serve under a name or id prefix, or None.

    Raises LocalError if several models match and none of them has the id `preferred_id`.
    """
    exact = _matching(name, offers)
    alias = _matching(latest_alias(name), offers)
    if preferred_id in exact or preferred_id in alias:
        return ModelProviders(name, preferred_id, alias.get(preferred_id, {}) | exact.get(preferred_id, {}))
    matches = exact or alias
    if len(matches) > 1:
        ids = ", ".join(sorted(model.hex()[:16] for model in matches)[:NAMES_SHOWN_MAX])
        raise LocalError(f"{plain(name)} is the name of {len(matches)} models", field="model", fix=f"give an id: {ids}")
    return next((ModelProviders(name, model, nodes) for model, nodes in matches.items()), None)


def latest_alias(name: str) -> str:
    """Add or remove the tag ":latest".

    Ollama calls an untagged model NAME:latest, so each spelling stands for the other unless both are served.
    """
    return name.removesuffix(":latest") if name.endswith(":latest") else f"{name}:latest"


def _matching(name: str, offers: Offers) -> dict[bytes, dict[NodeId, ModelOffer]]:
    matches = dict[bytes, dict[NodeId, ModelOffer]]()
    for node, offer in offers.items():
        for model_offer in offer.models:
            by_id = len(name) >= ID_DIGITS_MIN and model_offer.model.hex().startswith(name.lower())
            if model_offer.name == name or by_id:
                matches.setdefault(model_offer.model, {})[node] = model_offer
    return matches


def alternative_models(offers: Offers, *, vectors: bool = False, judged: bool = False) -> str:
    """Return a hint that lists the served models of the requested kind (see `check_model_kind`)."""
    models = [
        model_offer
        for offer in offers.values()
        for model_offer in offer.models
        if bool(model_offer.dimensions) == vectors
    ]
    names = sorted({model_offer.name for model_offer in models if model_offer.judged or not judged})
    if not names and models:
        return "leave out min_jurors, and choose a model that `cyxnode market models` lists"
    if not names:
        return "serve one yourself: see cyxnode models add"
    suffix = f" and {len(names) - NAMES_SHOWN_MAX} more" if len(names) > NAMES_SHOWN_MAX else ""
    return f"choose a model that is served: {', '.join(names[:NAMES_SHOWN_MAX])}{suffix}"


def with_date(task: InferTask) -> InferTask:
    """Give a task today's date unless it has one, so that its verifiers render the same prompt as its worker."""
    return structs.replace(task, date=task.date or datetime.now().astimezone().date().isoformat())


def absence_after_wait(message: str, terms: JobTerms, offers: Offers) -> str:
    """Extend the `message` that nobody serves a model with the job's wait, and with what the live nodes do instead."""
    serving_count = sum(bool(offer.models) for offer in offers.values())
    counts = f"{serving_count} with other models, {len(offers) - serving_count} without a model"
    return f"{message} after a wait of {duration_text(terms.wait_s)}, and nothing was charged (nodes online: {counts})"


def prompts_draft(party: Party, model: str, task: InferTask, terms: JobTerms) -> AbstractContextManager[Draft]:
    """Return the draft of an inference job, in which it can be cancelled while it waits for its model."""
    what = f"{len(task.prompts)} prompt{'s' * (len(task.prompts) > 1)} to {model}"
    return drafting(party.journal, party.programs, party.wire.clock, "infer", what, terms.name)


async def prompts_request(
    service: BuyerService,
    model: str,
    task: InferTask,
    terms: JobTerms,
    on_wait: Callable[[str], None] | None,
    *,
    is_registered: bool,
) -> JobRequest:
    """Find a model and build an inference job. With `on_wait`, an absent model is awaited for the terms' `wait`.

    `is_registered` says that the buyer's own home has the model, so that its node may be about to announce it.
    """
    clock = service.party.wire.clock
    terms = with_deadline(terms, clock)
    only = (await service.resolve(terms.sellers)).only
    find = partial(find_model, service, model, judged=bool(terms.min_jurors), only=only)
    within_s = FIND_REGISTERED_TIMEOUT_S if is_registered else FIND_TIMEOUT_S
    while True:
        try:
            providers = await find(within_s=within_s)
        except LocalError as error:
            offers = restrict_to(service.presence.alive(), only)
            if on_wait is None or not terms.wait_s or model_named(model, offers) is not None:
                raise
            within_s = (terms.start_by_ms - clock.unix_ms()) // 1_000
            if within_s <= 0:
                message = absence_after_wait(error.message, terms, offers)
                raise LocalError(message, field=error.field, fix=error.fix) from None
            if (draft := current_draft()) is not None:
                draft.show(Blocker.of(BlockerCause.NO_PROVIDER, error.message))
            on_wait(f"{error.message}, so the job waits for up to {duration_text(within_s)}")
        else:
            return inference_request(providers, task, terms)


def inference_request(providers: ModelProviders, task: InferTask, terms: JobTerms) -> JobRequest:
    """Build the request for a batch of completions, on the engine that most of the model's nodes run.

    A model that jurors cannot verify is bought as a conversation. Raises LocalError if the completions could be too
    long for one job.
    """
    check_job_size(task)
    if not providers.judged:
        return _unverified_request(providers, providers.fitted(task), terms)
    engines = Counter(offer.engine for offer in providers.nodes.values() if offer.judged)
    engine = max(engines, key=lambda name: (engines[name], name or ""), default=providers.offer.engine)
    task = structs.replace(with_date(task) if engine else task, salt="")  # A verified job uses no prefix cache.
    order = AnswerOrder(model=providers.model, task=task, secret=os.urandom(32), engine=engine)
    work = max(work_mflop(task, offer) for offer in providers.nodes.values() if offer.engine == engine)
    size = OrderSize(work_mflop=work, state_bytes=4 * task.num_predict, memory_mb=1)
    return JobRequest(order, size, replace(terms, sellers=providers.sellers), model=providers.name)


def _unverified_request(providers: ModelProviders, task: InferTask, terms: JobTerms) -> JobRequest:
    """Build the request for a conversation that is just large enough for the task's prompts.

    Raises LocalError if some nodes offer a jury for the model, so that a majority of liars cannot remove it.
    """
    if not terms.no_jury and any(offer.judged for offer in providers.nodes.values()):
        message = f"half or more of the nodes that serve {plain(providers.name)} say that jurors cannot verify it"
        raise LocalError(message, field="model", fix="buy it unverified with no_jury, or choose its worker with node")
    order = ConversationOrder(model=providers.model, secret=os.urandom(32))
    units = max(CONVERSATION_UNITS_MIN, max_billable_tokens(task))
    units_per_s = GENERATED_TOKEN_UNITS * median_low(map(tokens_per_s, providers.nodes.values()))
    # Release 0.5.0 declines if its trial is much slower than this implies. Only tokens are paid, so the margin is free.
    work = round((CONVERSATION_S + units / units_per_s) * REFERENCE_MFLOP_PER_S)
    size = OrderSize(work_mflop=work, state_bytes=0, memory_mb=1, weighed_tokens=units)
    return JobRequest(order, size, replace(terms, sellers=providers.sellers), model=providers.name, task=task)


def conversation_request(providers: ModelProviders, budget: MicroCyx, longest: InferTask | None = None) -> JobRequest:
    """Build the request for a conversation.

    It reserves CONVERSATION_S of generation and at least two responses like `longest`, but no more than `budget` buys.
    Throughput and price are medians over the nodes, so that a single lying node cannot skew them.
    """
    throughput = median_low(tokens_per_s(offer) for offer in providers.nodes.values())
    order = ConversationOrder(model=providers.model, secret=os.urandom(32))
    seconds = CONVERSATION_S
    throughput *= PROMPT_TOKEN_UNITS if providers.dimensions else GENERATED_TOKEN_UNITS
    if longest is not None:
        seconds = max(seconds, 2 * order.max_task_units(longest) / throughput)
    if budget:
        seconds = min(seconds, budget / providers.cost(UNITS_MAX) * UNITS_MAX / throughput)
    work = max(1, int(seconds * REFERENCE_MFLOP_PER_S))
    tokens = max(1, min(UNITS_MAX, int(seconds * throughput)))
    name = plain(providers.name)[-MODEL_NAME_MAX_CHARS:]  # It may be a long path.
    size = OrderSize(work_mflop=work, state_bytes=0, memory_mb=1, weighed_tokens=tokens)
    return JobRequest(order, size, JobTerms(budget=budget, sellers=providers.sellers), model=name)


def tokens_per_s(offer: ModelOffer) -> float:
    """Return the node's announced throughput, or a default if it has not measured one yet."""
    default = TOKENS_READ_PER_S_ASSUMED if offer.dimensions else TOKENS_PER_S_ASSUMED
    return offer.tokens_per_s_micro / MICRO or default


def work_mflop(task: InferTask, offer: ModelOffer) -> int:
    """Return the MFLOP that take as long at the reference speed as this node needs for the longest completions."""
    # A token covers at least one byte, so the byte count bounds the token count.
    prompt_tokens = max(len(prompt.encode()) for prompt in task.prompts) + len(task.images) * (offer.image_tokens or 0)
    prompt_tokens += sum(len(text.encode()) for text in task.shared_texts().values())
    tokens = task.num_predict + prompt_tokens * PROMPT_TOKEN_UNITS / GENERATED_TOKEN_UNITS
    return max(1, round(len(task.prompts) * (FIRST_TOKEN_S + tokens / tokens_per_s(offer)) * REFERENCE_MFLOP_PER_S))

"""Resolves model names and builds inference requests from the offers of live nodes.

Inference work is announced as the MFLOP that would take equally long at a public reference speed, and each node
converts that into a price. The duration assumes the slowest node that serves the model, so that all nodes can bid.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from dataclasses import replace
from functools import partial
from statistics import median_low
from typing import TypeVar

import msgspec
import trio
from msgspec import structs

from ....common.text import duration_text, plain
from ....protocol.errors import LocalError
from ....protocol.evidence.replies import check_job_size
from ....protocol.inference import InferTask, max_billable_tokens
from ....protocol.limits.compute import (
    GENERATED_TOKEN_UNITS,
    PROMPT_TOKEN_UNITS,
)
from ....protocol.limits.trade import REFERENCE_MFLOP_PER_S
from ....protocol.messages.presence import ModelOffer
from ....protocol.order import AnswerOrder, ConversationOrder
from ....protocol.units import NodeId
from ....scheduler.buyer.auction.sellers import Sellers
from ....scheduler.buyer.draft import Draft, current_draft, drafting
from ....scheduler.buyer.log.blocker import Blocker, BlockerCause
from ....scheduler.buyer.named_nodes import absence_error, find_named_nodes
from ....scheduler.buyer.request import JobRequest, OrderSize
from ....scheduler.buyer.service import BuyerService
from ....scheduler.buyer.terms import JobTerms
from ....scheduler.buyer.waiting import with_deadline
from ....scheduler.wire.party import Party
from ..router.providers import (
    CONVERSATION_S,
    FIND_TIMEOUT_S,
    POLL_INTERVAL_S,
    ModelProviders,
    Offers,
    tokens_per_s,
    with_date,
)

T = TypeVar("T")
OWN_MODEL_HINT = "for a fine-tuning of yours, give its job's id or run name"
FIND_REGISTERED_TIMEOUT_S = 45.0  # for a model of this home's registry, which a running node may not have announced yet
NAMES_SHOWN_MAX = 8
ID_DIGITS_MIN = 8
FIRST_TOKEN_S = 1.0  # allowance for the time to first token on a busy node


def checked_arguments(fields: Mapping[str, object], kind: type[T], fix: str) -> T:
    """Convert the arguments of a function or command to `kind`. Raises a LocalError that names the invalid one."""
    try:
        return msgspec.convert(fields, kind)
    except msgspec.ValidationError as error:
        problem, _, path = str(error).partition(" - at `$.")
        raise LocalError(problem, field=path.rstrip("`"), fix=fix) from None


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
    units = max_billable_tokens(task)
    units_per_s = GENERATED_TOKEN_UNITS * median_low(map(tokens_per_s, providers.nodes.values()))
    # The contract's deadline follows the work, and the model may have to load first. Only tokens are paid.
    work = round((CONVERSATION_S + units / units_per_s) * REFERENCE_MFLOP_PER_S)
    size = OrderSize(work_mflop=work, state_bytes=0, memory_mb=1, weighed_tokens=units)
    return JobRequest(order, size, replace(terms, sellers=providers.sellers), model=providers.name, task=task)


def work_mflop(task: InferTask, offer: ModelOffer) -> int:
    """Return the MFLOP that take as long at the reference speed as this node needs for the longest completions."""
    # A token covers at least one byte, so the byte count bounds the token count.
    prompt_tokens = max(len(prompt.encode()) for prompt in task.prompts) + len(task.images) * (offer.image_tokens or 0)
    prompt_tokens += sum(len(text.encode()) for text in task.shared_texts().values())
    tokens = task.num_predict + prompt_tokens * PROMPT_TOKEN_UNITS / GENERATED_TOKEN_UNITS
    return max(1, round(len(task.prompts) * (FIRST_TOKEN_S + tokens / tokens_per_s(offer)) * REFERENCE_MFLOP_PER_S))

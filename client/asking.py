"""Which model a name means, and what its answers cost: from what live nodes say of themselves.

Text is announced as the time that it takes at a public speed, and a node turns time into a price. How long an answer
takes follows from the pace of the slowest node that serves the model: so all of them can bid.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass, replace
from statistics import median_low

import trio

from ..common.text import plain
from ..protocol.errors import LocalError
from ..protocol.inference import InferTask
from ..protocol.limits.compute import GENERATED_TOKEN_UNITS, PROMPT_TOKEN_UNITS, TOKENS_PER_S_ASSUMED
from ..protocol.limits.shared import MICRO
from ..protocol.limits.trade import REFERENCE_MFLOP_PER_S, UNITS_MAX
from ..protocol.messages.presence import Capability, ModelOffer
from ..protocol.order import AnswerOrder, ConversationOrder
from ..protocol.units import MicroCyx, NodeId
from ..scheduler.buyer.auction.sellers import ANYBODY, Sellers
from ..scheduler.buyer.request import JobRequest, OrderSize
from ..scheduler.buyer.service import BuyerService
from ..scheduler.buyer.terms import JobTerms
from .limits import TOKENS_READ_PER_S_ASSUMED

FOUND_WITHIN_S = 10.0
ADDED_FOUND_WITHIN_S = 45.0  # for a model of this home's registry, which a running node may not have announced yet
LOOK_AGAIN_S = 0.5
NAMES_SHOWN_MAX = 8
ID_DIGITS_MIN = 8
CONVERSATION_S = 600.0
"""Of answering, that a conversation without a budget is bought for. What is not used is not paid."""
BEGIN_S = 1.0  # for each answer to begin, on a node that has other things to do
Offers = Mapping[NodeId, Capability]  # of live nodes


@dataclass(frozen=True, slots=True)
class ModelProviders:
    """One model, the nodes that serve it, and who of them is asked."""

    name: str
    model: bytes
    nodes: Mapping[NodeId, ModelOffer]
    sellers: Sellers = ANYBODY

    @property
    def offer(self) -> ModelOffer:
        """Of any of them."""
        return next(iter(self.nodes.values()))

    @property
    def context(self) -> int:
        """Tokens of prompt and answer together."""
        return self.offer.context_length

    @property
    def talks(self) -> int:
        """Conversations that all nodes together have side by side."""
        return sum(offer.at_once for offer in self.nodes.values())

    def cost(self, tokens: int) -> int:
        """Micro-CYX for weighed tokens, as the node in the middle asks."""
        return median_low(offer.cost(tokens) for offer in self.nodes.values())

    @property
    def dimensions(self) -> int:
        """Of the vector that it makes of a text; 0: it answers in words. As the node in the middle says."""
        return median_low(offer.dimensions for offer in self.nodes.values())

    @property
    def judged(self) -> bool:
        """Whether a jury can judge its answers, as the node in the middle says."""
        return median_low(offer.judged for offer in self.nodes.values())


async def find_model(
    service: BuyerService,
    name: str,
    *,
    nodes: int = 1,
    judged: bool = False,
    only: frozenset[NodeId] = frozenset(),
    within_s: float = FOUND_WITHIN_S,
) -> ModelProviders:
    """The model of this name or id, once so many nodes serve it, of `only` those if there are any. LocalError when none
    does in time, or it does not answer in words, or in such that can be `judged`."""
    exchange = service.presence.exchange
    offers: Offers = {}
    with trio.move_on_after(within_s):
        while True:
            await exchange.survey()  # who sells nothing hears no gossip of nodes
            offers = restrict_to(service.presence.alive(), only)
            found = model_named(name, offers)
            if found is not None and len(found.nodes) >= nodes:
                break
            await trio.sleep(LOOK_AGAIN_S)
    found = model_named(name, offers)
    if found is None:
        raise LocalError(f"no node serves {plain(name)}", field="model", fix=alternative_models(offers))
    return replace(check_model_kind(found, offers, judged=judged), sellers=Sellers(only=only))


def restrict_to(offers: Offers, only: frozenset[NodeId]) -> Offers:
    """Of `only` those nodes, if there are any."""
    return {node: offer for node, offer in offers.items() if node in only} if only else offers


def check_model_kind(
    served: ModelProviders, offers: Offers, *, vectors: bool = False, judged: bool = False
) -> ModelProviders:
    """The same model, if it makes vectors, or answers in words, as it is asked to, and in such that can be `judged`.
    LocalError names those that do."""
    if vectors and not served.dimensions:
        problem = "is a text generation model, not an embedding model"
    elif served.dimensions and not vectors:
        problem = "is an embedding model and cannot generate text"
    elif judged and not served.judged:
        problem = (
            "runs on a server that returns no logits, so jurors cannot verify it: use `cyxnode chat` or the gateway"
        )
    else:
        return served
    fix = alternative_models(offers, vectors=vectors, judged=judged)
    raise LocalError(f"{plain(served.name)} {problem}", field="model", fix=fix)


def model_named(name: str, offers: Offers, meant: bytes = b"") -> ModelProviders | None:
    """What live nodes mean by a name, or by the beginning of an id. LocalError when they mean different models, none of
    which is the one that is `meant`."""
    exact = _matching(name, offers)
    alias = _matching(latest_alias(name), offers)
    if meant in exact or meant in alias:
        return ModelProviders(name, meant, alias.get(meant, {}) | exact.get(meant, {}))
    found = exact or alias
    if len(found) > 1:
        ids = ", ".join(sorted(model.hex()[:16] for model in found)[:NAMES_SHOWN_MAX])
        raise LocalError(f"{plain(name)} is the name of {len(found)} models", field="model", fix=f"give an id: {ids}")
    return next((ModelProviders(name, model, nodes) for model, nodes in found.items()), None)


def latest_alias(name: str) -> str:
    """Ollama calls an untagged model NAME:latest, so each spelling stands for the other unless both are served."""
    return name.removesuffix(":latest") if name.endswith(":latest") else f"{name}:latest"


def _matching(name: str, offers: Offers) -> dict[bytes, dict[NodeId, ModelOffer]]:
    found = dict[bytes, dict[NodeId, ModelOffer]]()
    for node, offer in offers.items():
        for one in offer.models:
            by_id = len(name) >= ID_DIGITS_MIN and one.model.hex().startswith(name.lower())
            if one.name == name or by_id:
                found.setdefault(one.model, {})[node] = one
    return found


def alternative_models(offers: Offers, *, vectors: bool = False, judged: bool = False) -> str:
    """What live nodes serve, by name, that answers in words, or makes vectors, and can be `judged`."""
    models = [one for offer in offers.values() for one in offer.models if bool(one.dimensions) == vectors]
    names = sorted({one.name for one in models if one.judged or not judged})
    if not names:
        return "serve one yourself: see cyxnode models add"
    more = f" and {len(names) - NAMES_SHOWN_MAX} more" if len(names) > NAMES_SHOWN_MAX else ""
    return f"choose a model that is served: {', '.join(names[:NAMES_SHOWN_MAX])}{more}"


def inference_request(served: ModelProviders, task: InferTask, terms: JobTerms) -> JobRequest:
    """An order for the answers of one model."""
    order = AnswerOrder(model=served.model, task=task, secret=os.urandom(32))
    work = max(work_mflop(task, offer) for offer in served.nodes.values())
    size = OrderSize(work_mflop=work, state_bytes=4 * task.num_predict, memory_mb=1)
    return JobRequest(order, size, replace(terms, sellers=served.sellers), model=served.name)


def conversation_with(served: ModelProviders, budget: MicroCyx, longest: InferTask | None = None) -> JobRequest:
    """An order for a conversation of CONVERSATION_S of answers, and no less than two like `longest`; or of as many as
    `budget` buys if that is less. Both by what the node in the middle says of itself: one that lies moves nothing."""
    pace = median_low(tokens_per_s(offer) for offer in served.nodes.values())
    order = ConversationOrder(model=served.model, secret=os.urandom(32))
    seconds = CONVERSATION_S
    pace *= PROMPT_TOKEN_UNITS if served.dimensions else GENERATED_TOKEN_UNITS
    if longest is not None:
        seconds = max(seconds, 2 * order.units_most(longest) / pace)
    if budget:
        seconds = min(seconds, budget / served.cost(UNITS_MAX) * UNITS_MAX / pace)
    work = max(1, int(seconds * REFERENCE_MFLOP_PER_S))
    tokens = max(1, min(UNITS_MAX, int(seconds * pace)))
    size = OrderSize(work_mflop=work, state_bytes=0, memory_mb=1, weighed_tokens=tokens)
    return JobRequest(order, size, JobTerms(budget=budget, sellers=served.sellers), model=served.name)


def tokens_per_s(offer: ModelOffer) -> float:
    """As its node says, or what is assumed of one that has answered nothing yet."""
    assumed = TOKENS_READ_PER_S_ASSUMED if offer.dimensions else TOKENS_PER_S_ASSUMED
    return offer.tokens_per_s_micro / MICRO or assumed


def work_mflop(task: InferTask, offer: ModelOffer) -> int:
    """The longest answers to all prompts, as work that takes as long at the public speed as they take this node."""
    # a token has a byte at least
    read = max(len(prompt.encode()) for prompt in task.prompts) + len(task.system.encode())
    tokens = task.num_predict + read * PROMPT_TOKEN_UNITS / GENERATED_TOKEN_UNITS
    return max(1, round(len(task.prompts) * (BEGIN_S + tokens / tokens_per_s(offer)) * REFERENCE_MFLOP_PER_S))

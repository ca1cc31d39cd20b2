"""A model with the nodes that serve it, and the request for a conversation with one of them."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from statistics import median_high, median_low

from msgspec import UNSET, UnsetType, structs

from ....client.limits import TOKENS_READ_PER_S_ASSUMED
from ....common.text import plain
from ....protocol.inference import InferTask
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
from ....protocol.order import ConversationOrder
from ....protocol.units import Buffer, MicroCyx, NodeId
from ....scheduler.buyer.auction.sellers import ANYBODY, Sellers
from ....scheduler.buyer.request import JobRequest, OrderSize
from ....scheduler.buyer.terms import JobTerms
from ..models.home_registry import PRIVATE_PREFIX

FIND_TIMEOUT_S = 10.0
POLL_INTERVAL_S = 0.5
CONVERSATION_S = 600.0
"""The generation time that a conversation without a budget reserves. Unused time is not paid."""
Offers = Mapping[NodeId, Capability]  # what each live node offers


@dataclass(frozen=True, slots=True)
class HostedModel:
    """A hub model or a local base model, with or without the buyer's adapter, that a node prepares on request."""

    name: str
    source: HubModel
    weights: Buffer = field(default=b"", repr=False)  # the adapter's file, until it is in the blob store
    thinking: bool | UnsetType = UNSET  # the chat template's reasoning switch in training
    trainer: NodeId | None = None
    only: frozenset[NodeId] = frozenset()  # the nodes to which its training was limited
    may_use_token: bool = True  # False for a gateway's added key, which gets no gated model on the owner's token
    base_paths: Mapping[str, Path] = field(default_factory=dict, compare=False)  # a local base model's files, by CID
    is_sequential: bool = False  # whether it gets one request at a time, for which a node loads it sooner
    system: str = ""  # the default system message of its training

    @property
    def is_private(self) -> bool:
        """Whether it is a private model of the buyer's own registry, which only that home's nodes have."""
        return self.source.repository.startswith(PRIVATE_PREFIX)

    def as_trained(self, task: InferTask) -> InferTask:
        """Give a task the reasoning switch and the system message of the training, unless it has its own."""
        takes_system = not (task.system or task.plain or task.dimensions or any(t.role == "system" for t in task.turns))
        thinking = self.thinking if task.thinking is UNSET else task.thinking
        return structs.replace(task, thinking=thinking, system=self.system if takes_system else task.system)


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
        """Limit a task's output to the context, and give it an adapter's defaults."""
        task = task if self.hosted is None else self.hosted.as_trained(task)
        return structs.replace(task, num_predict=min(task.num_predict, self.context))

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


def with_date(task: InferTask) -> InferTask:
    """Give a task today's date unless it has one, so that its verifiers render the same prompt as its worker."""
    return structs.replace(task, date=task.date or datetime.now().astimezone().date().isoformat())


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

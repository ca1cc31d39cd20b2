"""What a user wants done, what it hears while it waits, and what it gets."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Literal

from msgspec import UNSET, UnsetType
from msgspec.structs import replace as altered

from ...protocol.contract.footprint import computing_ms, fetch_s
from ...protocol.contract.money import fee_least
from ...protocol.contract.pools import PROGRAM_POOLS
from ...protocol.contract.statements import FLOAT32
from ...protocol.inference import weighed_most
from ...protocol.limits.shared import MICRO
from ...protocol.messages.presence import Capability
from ...protocol.order import AnswerOrder, AnyOrder, ConversationOrder, PredictOrder, ProgramOrder, TrainOrder
from ...protocol.units import JobKind, MicroCyx
from ..chronicle.account import Limits, Money
from ..chronicle.phases import JobPhase
from ..sale.quoting import pool_of_order
from ..sale.sellers import ANYBODY, Sellers
from .capacity import Requirement, requirements


def in_mb(size: int) -> int:
    """As an announce says it: rounded up."""
    return -(-size // MICRO)


@dataclass(frozen=True, slots=True, kw_only=True)
class Wish:
    """An order, and under which terms. `budget` bounds the prices of all its contracts together, and 0 leaves it
    to the live prices; `max_cost` bounds fees and bonds too. Once the job is priced, that bound is `job_budget`, and
    `budget` is the highest price of the next contract."""

    order: AnyOrder
    blobs: Mapping[str, bytes | memoryview]  # of the order, by CID
    work_mflop: int
    state_bytes: int  # of one state, or of all predictions: what jurors fetch
    judged_bytes: int = 0  # of the data: what a juror fetches beside them, at most
    budget: MicroCyx = MicroCyx(0)  # noqa: RUF009
    max_cost: int = 0
    job_budget: int = 0
    default_budget: bool = False  # the user named none
    going_price: MicroCyx = MicroCyx(0)  # noqa: RUF009  what a typical node asks for it; 0: not known
    memory_mb: int = 1_024
    region: str = ""
    device: Literal["", "cpu", "cuda"] = ""  # on which it has to be computed; empty: on any
    worth_micro_per_s: int = 0  # what a second is worth to the user: 0 takes the cheapest, however slow
    model: str = ""  # of an order for answers or a conversation: as the user calls it
    metrics: tuple[str, ...] = ("loss",)  # of a training: what each of its batches is measured by, the loss first
    patience: int | None = None  # epochs without a better held-out loss after which no more of a training is bought
    weighed_tokens: int = 0  # that a conversation may come to
    sellers: Sellers = ANYBODY
    replace_after_s: int = 0  # of a worker's silence, after which another may be bought; 0: by the job's length
    adapter: str = ""  # of a fine-tuning: how its result becomes a PEFT adapter, as JSON; never sent to a node
    name: str = ""  # the user's label for the job; never sent to a node
    access_key: bytes = b""  # for gated weights, see `protocol/hub.py`; never sent to a node

    @property
    def kind(self) -> JobKind:
        return self.order.kind

    @property
    def limits(self) -> Limits:
        return Limits(self.job_budget or self.budget, self.max_cost)

    @property
    def hub_bytes(self) -> int:
        """Of frozen weights that nodes fetch from a model hub."""
        return self.order.hub_bytes

    @property
    def data_bytes(self) -> int:
        """All that a worker fetches before its first step, from the buyer and from a hub."""
        return sum(map(len, self.blobs.values())) + self.hub_bytes

    @property
    def units(self) -> int:
        """What is paid for."""
        return self.weighed_tokens if isinstance(self.order, ConversationOrder) else self.order.units

    @property
    def tokens(self) -> int:
        """Of text, weighed: what its price is for."""
        return weighed_most(self.order.task) if isinstance(self.order, AnswerOrder) else self.weighed_tokens

    @property
    def what(self) -> str:
        """In a few words that tell nothing secret."""
        if isinstance(self.order, TrainOrder):
            return f"training of {self.order.steps - self.order.first_step} steps"
        if isinstance(self.order, PredictOrder):
            return f"predictions for {self.order.units} batches"
        if isinstance(self.order, ConversationOrder):
            return f"conversation with {self.model}"
        return f"{self.order.units} prompt{'s' if self.order.units > 1 else ''} to {self.model}"

    @property
    def pool(self) -> bytes:
        """Who can judge it."""
        return pool_of_order(self.order, self.work_mflop)

    @property
    def fee(self) -> MicroCyx:
        """Of one juror: what looking costs it."""
        return fee_least(
            in_mb(self.state_bytes), in_mb(self.judged_bytes), self.work_mflop, self.units, self.kind,
            pool=self.pool, hub_mb=in_mb(self.order.public_hub_bytes), price=self.going_price,
        )  # fmt: skip

    @property
    def requirements(self) -> tuple[Requirement, ...]:
        """What a node must have for a training or predictions; nothing for other orders."""
        if not isinstance(self.order, ProgramOrder):
            return ()
        needs = requirements(
            self.kind, PROGRAM_POOLS[self.pool], units=self.units, work_mflop=self.work_mflop,
            memory_mb=self.memory_mb, data_mb=in_mb(self.data_bytes), state_mb=in_mb(self.state_bytes),
        )  # fmt: skip
        return tuple(needs)

    def is_placed(self, offer: Capability) -> bool:
        """Whether a node is in the region, and has the device, that were asked for."""
        return self.region in ("", offer.region) and self.device in ("", offer.device)

    def fits(self, offer: Capability) -> bool:
        """Whether a node could do it, by its own word."""
        order = self.order
        if isinstance(order, ProgramOrder):
            able = offer.execution_class == FLOAT32 and all(need.is_met(offer) for need in self.requirements)
        else:
            able = offer.memory_mb >= self.memory_mb and any(served.model == order.model for served in offer.models)
        return able and self.is_placed(offer)

    def price_at(self, offer: Capability) -> int:
        """What a node that fits would ask, in micro-CYX."""
        if isinstance(self.order, ProgramOrder):
            throughput, ranks = offer.throughput(self.order.precision), self.order.ranks
            computing_s = -(-computing_ms(self.work_mflop, self.units, throughput, offer.device, ranks) // 1_000)
            return max(1, (computing_s + fetch_s(in_mb(self.data_bytes))) * ranks * offer.rate_micro_per_s)
        return next(one.cost(self.tokens) for one in offer.models if one.model == self.order.model)

    def going_on(self, leaf: int, state: str, blob: bytes | memoryview, reference: int | UnsetType = UNSET) -> Wish:
        """The rest of a training, from the state at `leaf` on; or of predictions, after those in `state`. A
        training keeps the `reference` for dead steps that its first claim has stated."""
        order = self.order
        if not isinstance(order, ProgramOrder) or not leaf:
            return self
        if isinstance(order, TrainOrder):
            reference = reference if order.reference_entries is UNSET else order.reference_entries
            going_on: ProgramOrder = altered(
                order, first_step=order.first_step + leaf, first_state=state, reference_entries=reference
            )
        else:
            going_on = altered(order, first_batch=order.first_batch + leaf, first_outputs=state)
        work = max(1, self.work_mflop * going_on.units // order.units)
        budget = MicroCyx(self.budget * going_on.units // order.units)
        price = MicroCyx(self.going_price * going_on.units // order.units)
        blobs = {cid: data for cid, data in {**self.blobs, state: blob}.items() if cid in going_on.blobs}
        return replace(self, order=going_on, blobs=blobs, work_mflop=work, budget=budget, going_price=price)


@dataclass(frozen=True, slots=True)
class Stage:
    """News: the job reached a stage."""

    name: str
    at_ms: int
    detail: str


@dataclass(frozen=True, slots=True)
class Measured:
    """News: how the work goes, as the worker says. Metrics by name; those held out are there where an epoch ended."""

    share: float  # of the work, from 0 to 1
    step: int
    epoch: int
    batch: Mapping[str, float]
    validation: Mapping[str, float]
    step_s: float
    learning_rate: float
    epoch_means: Mapping[str, float] = field(default_factory=dict)  # of `batch` over an epoch, where it ended
    metrics: Mapping[str, float] = field(default_factory=dict)
    """The latest batch, epoch and end metrics under their full names: see `TrainingMetrics.named`."""


News = Stage | Measured


@dataclass(frozen=True, slots=True)
class JobResult:
    """How a job ended. `name` is its id, or the order's number when it never had one; `result` the weights of a
    training, its predictions or the encoded answers."""

    name: str
    kind: JobKind
    phase: JobPhase
    reason: str
    result: bytes | memoryview | None = None  # above 512 MiB a view of a file
    receipt: dict[str, Any] | None = None
    money: Money = Money()  # noqa: RUF009 - frozen
    training_metrics: Mapping[str, float] = field(default_factory=dict)  # see `TrainingMetrics.named`

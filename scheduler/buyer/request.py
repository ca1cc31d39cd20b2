"""What a user wants done, what it hears while it waits, and what it gets."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass, field, fields, replace
from typing import Any, cast

from msgspec import UNSET, UnsetType

from ...protocol.contract.footprint import computing_ms, fetch_s, saving_price, upload_s
from ...protocol.contract.pools import PROGRAM_POOLS
from ...protocol.contract.pricing import JobSize, price_with_fees
from ...protocol.contract.statements import FLOAT32
from ...protocol.inference import max_billable_tokens
from ...protocol.limits.shared import MICRO
from ...protocol.messages.presence import Capability
from ...protocol.order import (
    AnswerOrder,
    AnyOrder,
    ConversationOrder,
    PredictOrder,
    ProgramOrder,
    TrainOrder,
    continued,
)
from ...protocol.units import JobKind, MicroCyx
from ..contract.instalments import pool_of_order
from .capacity import Requirement, requirements
from .log.account import Money
from .log.phases import JobPhase
from .purchase.saved_states import SavedStates
from .terms import JobTerms


def in_mb(size: int) -> int:
    """As an announce says it: rounded up."""
    return -(-size // MICRO)


@dataclass(frozen=True, slots=True, kw_only=True)
class OrderSize:
    """What an order takes to compute, to hold and to verify."""

    work_mflop: int
    state_bytes: int  # of one state, or of all predictions: what jurors fetch
    judged_bytes: int = 0  # of the data: what a juror fetches beside them, at most
    evaluation_mflop: int = 0  # of one pass over a training's validation set; `work_mflop` includes all of them
    checkpoint_bytes: int = 0  # of each checkpoint that a training saves
    memory_mb: int = 1_024  # of the worker: what the order needs, or more if the user asks for it
    juror_memory_mb: int = 0  # what the order itself needs, where `memory_mb` asks for more; 0: the same
    weighed_tokens: int = 0  # that a conversation may come to


@dataclass(frozen=True, slots=True)
class JobRequest:
    """An order with its size, and the terms under which it is bought. Prices are in a `Quote`."""

    order: AnyOrder
    size: OrderSize
    terms: JobTerms = JobTerms()  # noqa: RUF009 - frozen
    _: KW_ONLY
    blobs: Mapping[str, bytes | memoryview] = field(default_factory=dict)  # of the order, by CID
    model: str = ""  # of an order for answers or a conversation: as the user calls it
    metrics: tuple[str, ...] = ("loss",)  # of a training: what each of its batches is measured by, the loss first
    adapter: str = ""  # of a fine-tuning: how its result becomes a PEFT adapter, as JSON; never sent to a node
    access_key: bytes = b""  # for gated weights, see `protocol/hub.py`; never sent to a node

    def with_terms(self, **changes: Any) -> JobRequest:
        return replace(self, terms=replace(self.terms, **changes))

    def with_size(self, **changes: int) -> JobRequest:
        return replace(self, size=replace(self.size, **changes))

    def flat(self) -> dict[str, Any]:
        """All but order and blobs by name, as the journal and packed files store it."""
        found = {one.name: getattr(part, one.name) for part in (self, self.size, self.terms) for one in fields(part)}
        return {name: value for name, value in found.items() if name not in ("order", "size", "terms", "blobs")}

    @staticmethod
    def of_flat(order: AnyOrder, blobs: Mapping[str, bytes | memoryview], **flat: Any) -> JobRequest:
        """The inverse of `flat`. Raises TypeError for a name that is missing or unknown."""
        size, terms = (
            kind(**{one.name: flat.pop(one.name) for one in fields(kind) if one.name in flat})
            for kind in (OrderSize, JobTerms)
        )
        return JobRequest(order, cast(OrderSize, size), cast(JobTerms, terms), blobs=blobs, **flat)

    @property
    def kind(self) -> JobKind:
        return self.order.kind

    @property
    def hub_bytes(self) -> int:
        """Of frozen weights that nodes fetch from a model hub."""
        return self.order.hub_bytes

    @property
    def data_bytes(self) -> int:
        """All that a worker fetches before its first step, from the buyer and from a hub."""
        return sum(map(len, self.blobs.values())) + self.hub_bytes

    @property
    def saved_bytes(self) -> int:
        """Of all checkpoints that a training has yet to save."""
        return len(self.order.saved_steps()) * self.size.checkpoint_bytes if isinstance(self.order, TrainOrder) else 0

    @property
    def result_bytes(self) -> int:
        """What the job's files take on the buyer's disk, at most. An adapter's checkpoints are also in its folder."""
        return self.size.state_bytes + self.saved_bytes * (2 if self.adapter else 1)

    @property
    def units(self) -> int:
        """What is paid for."""
        return self.size.weighed_tokens if isinstance(self.order, ConversationOrder) else self.order.units

    @property
    def tokens(self) -> int:
        """Of text, weighed: what its price is for."""
        return max_billable_tokens(self.order.task) if isinstance(self.order, AnswerOrder) else self.size.weighed_tokens

    @property
    def what(self) -> str:
        """In a few words that tell nothing secret."""
        if isinstance(self.order, TrainOrder):
            steps = self.order.steps - self.order.first_step
            return f"training of {steps} step{'s' * (steps != 1)}"
        if isinstance(self.order, PredictOrder):
            return f"predictions for {self.order.units} batch{'es' * (self.order.units != 1)}"
        if isinstance(self.order, ConversationOrder):
            return f"conversation with {self.model}"
        return f"{self.order.units} prompt{'s' if self.order.units > 1 else ''} to {self.model}"

    @property
    def pool(self) -> bytes:
        """Who can judge it."""
        return pool_of_order(self.order, self.size.work_mflop)

    @property
    def juror_memory_mb(self) -> int:
        return max(1, self.size.juror_memory_mb or self.size.memory_mb)

    @property
    def trained_memory_mb(self) -> int:
        """The approximate memory of the trained weights with their optimizer state and gradients."""
        return in_mb(3 * self.size.state_bytes) if self.kind == "train" else 0

    @property
    def billed_size(self) -> JobSize:
        return JobSize(
            kind=self.kind, pool=self.pool, units=self.units, work_mflop=self.size.work_mflop,
            state_mb=in_mb(self.size.state_bytes), judged_mb=in_mb(self.size.judged_bytes),
            hub_mb=in_mb(self.order.public_hub_bytes), saved_mb=in_mb(self.saved_bytes),
        )  # fmt: skip

    def fee(self, price: int = 0, instalments: int = 1) -> MicroCyx:
        """Of one juror for one claim; without a price, the least that it can be."""
        is_judged = self.terms.min_jury and self.kind != "converse"
        return self.billed_size.fee(price, instalments) if is_judged else MicroCyx(0)

    def cost_of(self, price: int, instalments: int = 1) -> MicroCyx:
        """What a contract costs whose work is bid at `price`, the jurors' fees included."""
        return price_with_fees(price, self.fee(price, instalments), instalments)

    def held_ms(self, mflop_per_s: int, device: str) -> int:
        """For how long the job holds a worker's slots."""
        computing = computing_ms(self.size.work_mflop, self.units, mflop_per_s, device, self.order.ranks)
        return computing + 1_000 * fetch_s(in_mb(self.data_bytes) + in_mb(self.saved_bytes))

    @property
    def requirements(self) -> tuple[Requirement, ...]:
        """What a node must have for a training or predictions; nothing for other orders."""
        if not isinstance(self.order, ProgramOrder):
            return ()
        needs = requirements(
            self.kind, PROGRAM_POOLS[self.pool], units=self.units, work_mflop=self.size.work_mflop,
            memory_mb=self.size.memory_mb, data_mb=in_mb(self.data_bytes), state_mb=in_mb(self.size.state_bytes),
            saved_mb=in_mb(self.saved_bytes), judged=bool(self.terms.min_jury),
            frozen_mb=in_mb(self.hub_bytes + len(self.blobs.get(self.order.fixed or "", b""))),
            trained_mb=self.trained_memory_mb, asked_mb=self.terms.min_memory_mb,
        )  # fmt: skip
        return tuple(needs)

    def is_placed(self, offer: Capability) -> bool:
        """Whether a node is in the region, and has the device, that were asked for."""
        return self.terms.region in ("", offer.region) and self.terms.device in ("", offer.device)

    def fits(self, offer: Capability) -> bool:
        """Whether a node could do it, by its own word."""
        order = self.order
        if isinstance(order, ProgramOrder):
            able = offer.execution_class == FLOAT32 and all(need.is_met(offer) for need in self.requirements)
        else:
            able = offer.memory_mb >= self.size.memory_mb and any(
                served.model == order.model for served in offer.models
            )
        return able and self.is_placed(offer)

    def price_at(self, offer: Capability) -> int:
        """What a node that fits would ask, in micro-CYX."""
        if isinstance(self.order, ProgramOrder):
            held_s = -(-self.held_ms(offer.throughput(self.order.precision), offer.device) // 1_000)
            return max(1, held_s * self.order.ranks * offer.rate_micro_per_s) + saving_price(in_mb(self.saved_bytes))
        return next(one.cost(self.tokens) for one in offer.models if one.model == self.order.model)

    def cost_at(self, offer: Capability) -> int:
        """The same with the jurors' fees."""
        instalments = self.billed_size.instalments(*self.times_ms(offer), self.terms.instalment_s)
        return self.cost_of(self.price_at(offer), instalments)

    def times_ms(self, offer: Capability) -> tuple[int, int]:
        """What a node should take to download and compute all of it, and to upload one result."""
        state_mb = in_mb(self.size.state_bytes)
        saved_mb = in_mb(self.saved_bytes)
        uplink = 1_000 * offer.uplink_kb_per_s
        judged = bool(self.terms.min_jury)
        upload_ms = 1_000 * upload_s(self.kind, state_mb, uplink, saved_mb=saved_mb, judged=judged)
        return self.held_ms(offer.throughput(self.order.precision), offer.device), upload_ms

    def going_on(
        self, leaf: int, state: str, blob: bytes | memoryview, reference: int | UnsetType = UNSET
    ) -> JobRequest:
        """The rest of a training, from the state at `leaf` on; or of predictions, after those in `state`. A
        training keeps the `reference` for dead steps that its first claim has stated."""
        order = self.order
        if not isinstance(order, ProgramOrder) or not leaf:
            return self
        going_on = continued(order, leaf, state, reference)
        steps_mflop = self.size.work_mflop - self._evaluations_mflop(order)
        work = max(1, steps_mflop * going_on.units // order.units + self._evaluations_mflop(going_on))
        blobs = {cid: data for cid, data in {**self.blobs, state: blob}.items() if cid in going_on.blobs}
        return replace(self, order=going_on, blobs=blobs).with_size(work_mflop=work)

    def _evaluations_mflop(self, order: ProgramOrder) -> int:
        """The smallest rest of an epoch still ends with a whole evaluation, and workers refuse understated work."""
        return self.size.evaluation_mflop * order.evaluations if isinstance(order, TrainOrder) else 0


@dataclass(frozen=True, slots=True)
class Stage:
    """News: the job reached a stage."""

    name: str
    at_ms: int
    detail: str
    unverified: bool = field(default=False, kw_only=True)  # for the stage "carried": the claim was paid without a jury


@dataclass(frozen=True, slots=True)
class Measured:
    """News: how the work goes, as the worker says. Metrics by name; those held out are there after an evaluation."""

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
    saved: SavedStates | None = None  # of a training with `eval_steps` or `save_steps`; `result` is of its last step

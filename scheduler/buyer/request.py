"""A job's request, the progress events that its user receives, and its result."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass, field, fields, replace
from typing import Any, cast

from msgspec import UNSET, UnsetType, structs

from ...protocol.causes import shortened
from ...protocol.contract.footprint import fetch_s, saving_price, upload_s, working_ms
from ...protocol.contract.pools import PROGRAM_POOLS, ProgramPool
from ...protocol.contract.pricing import JobSize, price_with_fees
from ...protocol.contract.statements import FLOAT32
from ...protocol.early_stopping import Plateau
from ...protocol.evidence.responses import SignedResponse
from ...protocol.evidence.verification import Verification
from ...protocol.inference import InferTask, max_billable_tokens
from ...protocol.job_kinds import traits
from ...protocol.limits.shared import MICRO
from ...protocol.limits.trade import SLOWEST
from ...protocol.messages.presence import Capability
from ...protocol.order import (
    AnswerOrder,
    AnyOrder,
    ClaimedOrder,
    PredictOrder,
    ProgramOrder,
    SlotOrder,
    TrainOrder,
    continued,
)
from ...protocol.units import JobKind, ListedKind, MicroCyx, NodeId
from ..contract.instalments import pool_of_order
from ..contract.stage_facts import StageFacts
from .capacity import Requirement, requirements
from .log.account import Money
from .log.delays import Delay
from .log.phases import JobPhase
from .purchase.saved_states import SavedStates
from .terms import JobTerms

COMMAND_SHOWN_CHARS = 80


def in_mb(size: int) -> int:
    """Convert bytes to megabytes, rounded up as in an announce."""
    return -(-size // MICRO)


@dataclass(frozen=True, slots=True, kw_only=True)
class OrderSize:
    """The resources needed to compute, store and verify an order."""

    work_mflop: int
    state_bytes: int  # The size of one training state or of all predictions, which jurors download.
    judged_bytes: int = 0  # The most input data that a juror downloads in addition.
    evaluation_mflop: int = 0  # One pass over the validation set. `work_mflop` includes all passes.
    checkpoint_bytes: int = 0  # The size of each saved checkpoint.
    memory_mb: int = 1_024  # The worker's memory: what the order needs, or more if the user asks for it.
    juror_memory_mb: int = 0  # What the order itself needs if `memory_mb` is higher, or else 0.
    unverified_memory_mb: int = 0  # What replaces `memory_mb` without a jury if it is lower, or else 0.
    offloaded_mb: int = 0  # The VRAM of a worker that keeps parts of the job in RAM, or 0 if that saves nothing.
    unverified_offloaded_mb: int = 0  # The same without a jury.
    weighed_tokens: int = 0  # The maximum billable tokens of a conversation.
    host_launches: int = 0  # The GPU kernels of a training step with experts, or 0 if it can be a CUDA graph.


@dataclass(frozen=True, slots=True)
class JobRequest:
    """An order with its size, and the terms under which it is bought. Prices are in a `Quote`."""

    order: AnyOrder
    size: OrderSize
    terms: JobTerms = JobTerms()  # noqa: RUF009 - frozen
    _: KW_ONLY
    blobs: Mapping[str, bytes | memoryview] = field(default_factory=dict)  # The order's blobs, by CID.
    model: str = ""  # The user's name for the model of an inference job or conversation.
    metrics: tuple[str, ...] = ("loss",)  # The names of a training job's metrics, loss first.
    adapter: str = ""  # JSON for exporting a fine-tuning result as a PEFT adapter. Never sent to a node.
    run: str = ""  # JSON that links a training job to its run record. Never sent to a node.
    previous_job: str = ""  # The previous job of a multi-node run, whose jury and named nodes this one shares.
    access_key: bytes = b""  # Proves access to gated weights (`protocol/hub.py`). Never sent to a node.
    task: InferTask | None = None  # The prompts of an inference job that is sold as a conversation.
    stops_on_dead_step: bool = False  # The user has asked for that, so it also holds in a group and without a jury.
    secrets: Mapping[str, str] = field(default_factory=dict, repr=False)  # A script's. They are never stored.
    recipe: bytes = field(default=b"", repr=False)  # A script's settings, for `job rerun`. Never sent to a node.
    preprocessing: bytes = field(default=b"", repr=False)  # JSON that joins the result. Never sent to a node.

    def with_terms(self, **changes: Any) -> JobRequest:
        return replace(self, terms=replace(self.terms, **changes))

    def with_size(self, **changes: Any) -> JobRequest:
        return replace(self, size=replace(self.size, **changes))

    def allowing_dead_steps(self) -> JobRequest:
        """Return a request that no dead step ends, unless its user has asked for that."""
        if not isinstance(self.order, TrainOrder) or self.stops_on_dead_step:
            return self
        return replace(self, order=structs.replace(self.order, reference_entries=0))

    def with_patience(self) -> JobRequest:
        """Return a request whose order has the `patience` of its terms, so that its worker applies it."""
        if not isinstance(self.order, TrainOrder) or self.terms.patience is None:
            return self
        return replace(self, order=structs.replace(self.order, patience=self.terms.patience))

    def flat(self) -> dict[str, Any]:
        """Return the fields that are not stored elsewhere as one dict, as journal and packed files store it."""
        values = {
            spec.name: getattr(part, spec.name) for part in (self, self.size, self.terms) for spec in fields(part)
        }
        return {
            name: value
            for name, value in values.items()
            if name not in ("order", "size", "terms", "blobs", "task", "secrets", "recipe", "preprocessing")
        }

    @staticmethod
    def of_flat(order: AnyOrder, blobs: Mapping[str, bytes | memoryview], **flat: Any) -> JobRequest:
        """Build a request from the output of `flat`. Raise TypeError if a name is missing or unknown."""
        size, terms = (
            kind(**{spec.name: flat.pop(spec.name) for spec in fields(kind) if spec.name in flat})
            for kind in (OrderSize, JobTerms)
        )
        return JobRequest(order, cast(OrderSize, size), cast(JobTerms, terms), blobs=blobs, **flat)

    @property
    def kind(self) -> JobKind:
        return self.order.kind

    @property
    def hub_bytes(self) -> int:
        """The size of the frozen weights that nodes download from a model hub."""
        return self.order.hub_bytes

    @property
    def data_bytes(self) -> int:
        """The total that a worker downloads before its first step, from the buyer and from a hub."""
        return sum(map(len, self.blobs.values())) + self.hub_bytes

    @property
    def saved_bytes(self) -> int:
        """The total size of the checkpoints that a training job has yet to save."""
        return len(self.order.saved_steps()) * self.size.checkpoint_bytes if isinstance(self.order, TrainOrder) else 0

    @property
    def result_bytes(self) -> int:
        """The maximum disk space of the job's output.

        An adapter's checkpoints count twice, as they are also exported.
        """
        return self.size.state_bytes + self.saved_bytes * (2 if self.adapter else 1)

    @property
    def units(self) -> int:
        """The number of units in the order: steps, batches, prompts, or a conversation's billable tokens."""
        return self.order.units if isinstance(self.order, ClaimedOrder) else self.size.weighed_tokens

    @property
    def tokens(self) -> int:
        """The maximum billable tokens, on which the price of an inference job or conversation is based."""
        return max_billable_tokens(self.order.task) if isinstance(self.order, AnswerOrder) else self.size.weighed_tokens

    @property
    def listed_kind(self) -> JobKind:
        """The kind that its buyer sees. Completions stay an inference job when they are bought as a conversation."""
        return self.kind if self.task is None else "infer"

    @property
    def what(self) -> str:
        """A short description of the job that reveals nothing confidential."""
        if isinstance(self.order, TrainOrder):
            steps = self.order.steps - self.order.first_step
            return f"training of {steps} step{'s' * (steps != 1)}"
        if isinstance(self.order, PredictOrder):
            return f"predictions for {self.order.units} batch{'es' * (self.order.units != 1)}"
        if isinstance(self.order, SlotOrder):
            return f"{self.order.noun} {shortened(self.order.title, COMMAND_SHOWN_CHARS)}"
        task = self.order.task if isinstance(self.order, AnswerOrder) else self.task
        if task is None:
            return f"conversation with {self.model}"
        return f"{len(task.prompts)} prompt{'s' * (len(task.prompts) > 1)} to {self.model}"

    @property
    def pool(self) -> bytes:
        """The pool in which the job is auctioned and verified."""
        return pool_of_order(self.order, self.size.work_mflop)

    @property
    def memory_mb(self) -> int:
        """The memory that a worker needs. With a jury it also computes as jurors do, which takes more."""
        if self.terms.min_jury and not self.terms.no_jury:
            return self.size.memory_mb
        return self.size.unverified_memory_mb or self.size.memory_mb

    @property
    def offloaded_mb(self) -> int:
        """The VRAM that a worker needs if it keeps parts of the job in RAM, or 0 if that is not below `memory_mb`."""
        has_jury = self.terms.min_jury and not self.terms.no_jury
        order_mb = self.size.offloaded_mb if has_jury else self.size.unverified_offloaded_mb
        needed_mb = max(order_mb, self.terms.min_memory_mb)
        return needed_mb if order_mb and needed_mb < self.memory_mb else 0

    @property
    def juror_memory_mb(self) -> int:
        return max(1, self.size.juror_memory_mb or self.size.memory_mb)

    @property
    def trained_memory_mb(self) -> int:
        """The approximate memory of the trained weights with their optimizer state and gradients."""
        return in_mb(3 * self.size.state_bytes) if traits(self.kind).has_weights else 0

    @property
    def billed_size(self) -> JobSize:
        return JobSize(
            kind=self.kind,
            pool=self.pool,
            units=self.units,
            work_mflop=self.size.work_mflop,
            state_mb=in_mb(self.size.state_bytes),
            judged_mb=in_mb(self.size.judged_bytes),
            hub_mb=in_mb(self.order.public_hub_bytes),
            saved_mb=in_mb(self.saved_bytes),
        )

    def fee(self, price: int = 0, instalments: int = 1) -> MicroCyx:
        """Return one juror's fee for one claim. Without a price, this is the minimum fee."""
        is_judged = self.terms.min_jury and not traits(self.kind).is_interactive
        return self.billed_size.fee(price, instalments) if is_judged else MicroCyx(0)

    def cost_of(self, price: int, instalments: int = 1) -> MicroCyx:
        """Return the cost of a contract whose work is bid at `price`, including the jurors' fees."""
        return price_with_fees(price, self.fee(price, instalments), instalments)

    def held_ms(self, mflop_per_s: int, device: str) -> int:
        """Return how long the job would occupy a worker's slots."""
        size = self.size
        computing = working_ms(
            self.kind, size.work_mflop, self.units, mflop_per_s, device, self.order.ranks, size.host_launches
        )
        return computing + 1_000 * fetch_s(in_mb(self.data_bytes) + in_mb(self.saved_bytes))

    @property
    def requirements(self) -> tuple[Requirement, ...]:
        """The resources that a node needs for the job. One for a language model has none."""
        if not isinstance(self.order, SlotOrder):
            return ()
        needs = requirements(
            self.kind,
            PROGRAM_POOLS.get(self.pool, ProgramPool("float32")),
            units=self.units,
            work_mflop=self.size.work_mflop,
            memory_mb=self.memory_mb,
            data_mb=in_mb(self.data_bytes),
            state_mb=in_mb(self.size.state_bytes),
            saved_mb=in_mb(self.saved_bytes),
            judged=bool(self.terms.min_jury),
            offloaded_mb=self.offloaded_mb,
            frozen_mb=in_mb(self.hub_bytes + len(self.blobs.get(getattr(self.order, "fixed", None) or "", b""))),
            trained_mb=self.trained_memory_mb,
            requested_mb=self.terms.min_memory_mb,
            slowdown=SLOWEST if self.terms.allows_slow_worker else 1,
        )
        return tuple(needs)

    def is_placed(self, offer: Capability) -> bool:
        """Return whether a node has the requested region and device."""
        return self.terms.region in ("", offer.region) and self.terms.device in ("", offer.device)

    def fits(self, offer: Capability) -> bool:
        """Return whether a node could run the job, according to its published capability."""
        order = self.order
        if isinstance(order, SlotOrder):
            is_capable = offer.execution_class == FLOAT32 and all(need.is_met(offer) for need in self.requirements)
        else:
            is_capable = offer.memory_mb >= self.size.memory_mb and any(
                self.pool in model.pools for model in offer.models
            )
        return is_capable and self.is_placed(offer)

    def needs_offloading(self, offer: Capability) -> bool:
        """Return whether a node that `fits` would have to keep parts of the job in RAM."""
        return bool(self.offloaded_mb) and offer.memory_mb < self.memory_mb

    def candidates(self, offers: Mapping[NodeId, Capability]) -> dict[NodeId, Capability]:
        """Return the allowed nodes that fit. GPUs that would offload count only if no GPU holds the whole job."""
        fitting = {node: offer for node, offer in offers.items() if self.terms.sellers.admit(node) and self.fits(offer)}
        large = {node: offer for node, offer in fitting.items() if not self.needs_offloading(offer)}
        return large if any(offer.device == "cuda" and not offer.judge_only for offer in large.values()) else fitting

    def price_at(self, offer: Capability) -> int:
        """Return the price that a suitable node would bid, in micro-CYX."""
        if isinstance(self.order, SlotOrder):
            held_s = -(-self.held_ms(offer.throughput(self.order.precision), offer.device) // 1_000)
            return max(1, held_s * self.order.ranks * offer.rate_micro_per_s) + saving_price(in_mb(self.saved_bytes))
        return next(model.cost(self.tokens) for model in offer.models if model.model == self.order.model)

    def cost_at(self, offer: Capability) -> int:
        """Return the price that a suitable node would bid, plus the jurors' fees."""
        instalments = self.billed_size.instalments(*self.times_ms(offer), self.terms.instalment_s)
        return self.cost_of(self.price_at(offer), instalments)

    def times_ms(self, offer: Capability) -> tuple[int, int]:
        """Return a node's estimated time to download and compute the job, and its time to upload one result."""
        state_mb = in_mb(self.size.state_bytes)
        saved_mb = in_mb(self.saved_bytes)
        uplink = 1_000 * offer.uplink_kb_per_s
        has_jury = bool(self.terms.min_jury)
        upload_ms = 1_000 * upload_s(self.kind, state_mb, uplink, saved_mb=saved_mb, judged=has_jury)
        return self.held_ms(offer.throughput(self.order.precision), offer.device), upload_ms

    def remaining_after(
        self,
        leaf: int,
        state: str,
        blob: bytes | memoryview,
        reference: int | UnsetType = UNSET,
        plateau: Plateau | UnsetType = UNSET,
    ) -> JobRequest:
        """Return the request for the work that remains after `leaf` units.

        `state` is the training state or the predictions so far. A training job keeps the `reference` for detecting dead
        steps that its first claim stated, and takes the `plateau` of its last one.
        """
        order = self.order
        if not isinstance(order, ProgramOrder) or not leaf:
            return self
        remaining_order = continued(order, leaf, state, reference, plateau)
        steps_mflop = self.size.work_mflop - self._evaluations_mflop(order)
        work = max(1, steps_mflop * remaining_order.units // order.units + self._evaluations_mflop(remaining_order))
        blobs = {cid: data for cid, data in {**self.blobs, state: blob}.items() if cid in remaining_order.blobs}
        return replace(self, order=remaining_order, blobs=blobs).with_size(work_mflop=work)

    def _evaluations_mflop(self, order: ProgramOrder) -> int:
        """Return the work of an order's evaluations.

        This does not scale with the steps: even a partial epoch ends with a full evaluation, and workers refuse
        understated work.
        """
        return self.size.evaluation_mflop * order.evaluations if isinstance(order, TrainOrder) else 0


@dataclass(frozen=True, slots=True)
class Stage:
    """A progress event: the job reached a stage."""

    name: str
    at_ms: int
    detail: str
    unverified: bool = field(default=False, kw_only=True)  # for the stage "carried": the claim was paid without a jury
    delay: Delay | None = field(default=None, kw_only=True)  # set while the job is queued, downloading or paused
    outcome: str = field(default="", kw_only=True)  # for the last stage: the job's `Outcome`, which `name` may not be
    facts: StageFacts = field(default=StageFacts(), kw_only=True)  # what `detail` says, as fields


@dataclass(frozen=True, slots=True)
class Measured:
    """A progress event with the metrics that the worker reported. `validation` is filled after an evaluation."""

    share: float  # The completed fraction of the work, from 0 to 1.
    step: int
    epoch: int
    batch: Mapping[str, float]
    validation: Mapping[str, float]
    step_s: float
    learning_rate: float
    epoch_means: Mapping[str, float] = field(default_factory=dict)  # The means of `batch`, at the end of an epoch.
    metrics: Mapping[str, float] = field(default_factory=dict)
    """The latest batch, epoch and end metrics under their full names: see `TrainingMetrics.named`."""


JobUpdate = Stage | Measured


@dataclass(frozen=True, slots=True)
class JobResult:
    """The outcome of a job.

    `name` is its id, or its draft number if it never had one. `result` holds the trained weights, the predictions or
    the encoded completions.
    """

    name: str
    kind: ListedKind
    phase: JobPhase
    reason: str
    result: bytes | memoryview | None = None  # Memory-mapped from a file above 512 MiB.
    receipt: dict[str, Any] | None = None
    money: Money = Money()  # noqa: RUF009 - frozen
    training_metrics: Mapping[str, float] = field(default_factory=dict)  # see `TrainingMetrics.named`
    saved: SavedStates | None = None  # Set with `eval_steps` or `save_steps`. `result` is still the last step's.
    verification: Verification = field(default_factory=Verification)
    delay: Delay | None = None  # Set if a detached job is not being computed yet.
    responses: tuple[SignedResponse, ...] = ()  # They replace `result` if the job was sold as a conversation.
    cause_codes: tuple[str, ...] = ()  # see `CauseCode`

"""What works and judges: orders in, claims and findings out; and the language models that a node serves.

A process that computes for strangers reports them, and may be theirs by then: what goes on to other nodes, or is kept,
is bounded here.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from enum import Enum
from typing import Annotated, Protocol

from msgspec import Meta

from ..inference import Generated, InferenceCheck, InferTask, TokensGenerated
from ..limits.compute import METRICS_MAX
from ..limits.deal import LOSSES_MAX
from ..limits.verification import PERTURBED_RUNS_MAX
from ..messages.deal import ClaimFile, Leaf, Metrics
from ..messages.presence import ModelOffer
from ..probe import PROBE_BYTES
from ..slots import DeviceSlot, Placement
from ..tree import Part, ShownState
from ..units import Buffer, Bytes32
from .machine import Blob

FileOffset = Annotated[int, Meta(ge=0, lt=2**56)]


@dataclass(frozen=True, slots=True)
class Order:
    """What is to be computed: an encoded order (`protocol/order.py`), and the blobs that it names, by CID.

    The checkpoints of work for a `job` outlive its session: the next one goes on from them. `job` is a contract's id;
    from its second instalment on, four more bytes follow.
    """

    encoded: bytes
    blobs: Mapping[str, Blob]
    job: bytes = field(default=b"", compare=False)
    placement: Placement = field(default=Placement(), compare=False)


@dataclass(frozen=True, slots=True)
class TrialResult:
    """What the first unit has shown, before anything binds the worker."""

    unit_ms: int
    state_bytes: int
    work_mflop: int  # of all units, reckoned from the order itself as its buyer should have; 0 if that is impossible
    objection: str  # why not to take the order: it fails, or machines would disagree about it; else empty
    judged_bytes: int = 0  # of the data: what a juror fetches at most
    tokens: int = 0  # weighed, of the longest answers
    memory_bytes: int = 0  # the peak that follows from the order; 0 if it is unknown
    saved_bytes: int = 0  # of all checkpoints that the order asks for


@dataclass(frozen=True, slots=True)
class SavedCheckpoint:
    """Where a state lies in a training's checkpoint file. With the file's first `journal_bytes`, that is enough to
    continue on another machine."""

    step: FileOffset
    offset: FileOffset
    size: FileOffset
    journal_bytes: FileOffset
    states_offset: FileOffset  # where the room for the journal ends


@dataclass(frozen=True, slots=True)
class BatchDone:
    """How the work stands, at most once per PROGRESS_INTERVAL_MS and after each epoch. Scale 10^6 where `_micro`."""

    step: int  # or answer, or batch of predictions: so many are done
    epoch: int  # 0-based
    metrics_micro: Metrics  # in the order of the program's, the loss first
    step_time_us: int
    learning_rate_nano: int
    validation_micro: Metrics | None = None  # held out, where an evaluation was due
    epoch_micro: Metrics = ()  # there too: the means of `metrics_micro` over the epoch
    elapsed_ms: int = 0  # since this training process began its steps
    checkpoint: SavedCheckpoint | None = field(default=None, compare=False)  # the latest one
    metric_names: Annotated[tuple[str, ...], Meta(max_length=METRICS_MAX)] = field(default=(), compare=False)


@dataclass(frozen=True, slots=True)
class WorkDone:
    """What a worker can claim. `root` and `losses` are the claim's."""

    units: Leaf
    root: Bytes32
    losses: Annotated[bytes, Meta(max_length=4 * LOSSES_MAX)]
    result: Buffer  # weights, outputs, or answers
    fault: bool  # the order's: nobody can compute the next unit, or it is a dead step
    ended: str  # why before the last unit that was asked for; else empty
    metric_names: Annotated[tuple[str, ...], Meta(max_length=METRICS_MAX)] = ()  # of a training's `metrics_micro`
    reference_entries: Annotated[int, Meta(ge=0, le=2**53)] = 0  # of a training, see `dead_steps.py`


class ClaimStatus(Enum):
    """What a juror can find. The values are those of an `Opinion`."""

    VALID = "valid"
    INVALID = "invalid"
    INCONCLUSIVE = "inconclusive"  # no unit is false, but one cannot be judged or lies just beyond its tolerance
    UNAVAILABLE = "unavailable"  # a state was not provided


@dataclass(frozen=True, slots=True)
class JudgingTask:
    """A claim to verify, and what the chain has drawn for it."""

    claim: ClaimFile
    drawn: tuple[int, ...]  # the units to check
    seed: bytes  # of the draw: all jurors choose the same slices by it
    probe_key: bytes  # see `probe.py`; the probe is taken in the first drawn unit
    pool: bytes
    memory_mb: int


@dataclass(frozen=True, slots=True)
class Finding:
    """What a juror found. A valid one has a probe and, of a training, the sizes of a state's four parts."""

    status: ClaimStatus
    reason: str = ""
    probe: Annotated[bytes, Meta(max_length=PROBE_BYTES)] = b""
    state_sizes: Annotated[tuple[FileOffset, ...], Meta(max_length=4)] = ()


class RevealState(Protocol):
    """Parts of the state at a leaf, whole or as openings of `slices` (`evidence/slices.py`); None: not shown."""

    async def __call__(self, leaf: int, parts: Collection[Part], slices: bytes = b"", /) -> ShownState | None: ...


class WorkSession(Protocol):
    """One order in one single-use, sandboxed process, for one instalment. Raises LocalError when
    the order is invalid, ExecutionFailed when the computation died."""

    async def attempt(self, perturbed_runs: int = PERTURBED_RUNS_MAX) -> TrialResult:
        """Compute the first unit, and forget it. `perturbed_runs` says how thoroughly to check that jurors could verify
        it; 0 skips that check."""

    async def work(self, emit: Callable[[BatchDone], Awaitable[None]], units: int = 0) -> WorkDone:
        """Compute the order's first `units` (0: all), or until one fails, or until `stop`."""

    async def repeat(self, units: int) -> WorkDone:
        """Compute the first `units` once more, as they were claimed before a crash, so that they can be shown."""

    async def recheck(self, units: Sequence[int]) -> str:
        """Judge these units of the finished work as a juror would, with other kernels. Returns why jurors may refuse
        them, or nothing."""

    async def probes(self, unit: int, keys: Sequence[bytes]) -> tuple[bytes, ...]:
        """The probe of a finished unit for each key (`probe.py`); empty ones where the order has none."""

    def stop(self) -> None:
        """End `work` after the unit that it is at; what is done can be claimed."""

    async def show(self, leaf: int, part: Part, slices: bytes = b"") -> ShownState:
        """Any part of any state that was worked through, made again if it is not kept. Only trainings know slices."""

    async def copy(self, leaf: int, part: Part) -> ShownState:
        """As `show`, whole, for the worker's own disk instead of a peer."""


class Compute(Protocol):
    """What a node works and judges with. `pools` are those in which it can work (`statements.pool_id`)."""

    @property
    def pools(self) -> tuple[bytes, ...]: ...
    @property
    def slots(self) -> tuple[DeviceSlot, ...]:
        """The hardware for trainings and predictions, as it is right now. Slots may come and go."""

    @property
    def description(self) -> dict[str, str]:
        """`device`, `memory_mb`, `sandbox`, and what else an operator may want to know."""

    def offers(self) -> tuple[ModelOffer, ...]:
        """Language models that are served right now, at most MODELS_OFFERED_MAX, by name."""

    def prepare(self) -> None:
        """Work will come soon: warm up in the background. Never waits."""

    def discard_checkpoints(self, is_obsolete: Callable[[bytes], bool]) -> None:
        """Delete what sessions have left on disk for the jobs of which this is true."""

    def work(self, order: Order) -> AbstractAsyncContextManager[WorkSession]: ...
    async def judge(self, order: Order, task: JudgingTask, result: Buffer, show: RevealState) -> Finding:
        """Check the drawn units of an instalment's order, and `result` against the claim. Only the first and the last
        leaf are asked for, and both ends of the drawn units and of the last one. Hostile states are a finding, not an
        error."""


class InferenceSession(Protocol):
    """One model with one task. Raises LocalError when task or model are invalid or do not fit one another (the
    requester's fault), ExecutionFailed when the computation died or the model is not here (this node's fault),
    TransientError when a model server does not answer; after any of them the session is over."""

    async def generate(self, emit: Callable[[TokensGenerated], Awaitable[None]]) -> tuple[Generated, ...]:
        """Answer every prompt, in order; pieces go to `emit` as they come."""

    async def check(self, generated: Generated) -> InferenceCheck:
        """Judge what a worker claims for one prompt. A malformed claim is not ok; it never raises for one."""


class Models(Protocol):
    """The language models that a node serves, each on the backend of its kind."""

    def offers(self) -> tuple[ModelOffer, ...]:
        """What is served right now, at most MODELS_OFFERED_MAX, by name."""

    def prepare(self, model: bytes) -> None:
        """Work for the model with this id will come soon: load it in the background. Never waits."""

    def session(self, model: bytes, task: InferTask) -> AbstractAsyncContextManager[InferenceSession]:
        """A session for a task with the model of this id. Entering raises ExecutionFailed when it is not served here,
        LocalError when the task cannot be one of this model, TransientError when a model server does not answer."""

"""The interfaces for computing orders, verifying claims and serving language models.

Results come from a process that runs untrusted jobs and may be compromised. These types therefore bound every value
that is stored or passed on to other nodes.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from enum import Enum, IntEnum
from typing import Annotated, Protocol

from msgspec import Meta

from ..early_stopping import Plateau
from ..inference import Generated, InferenceCheck, InferTask, TokensGenerated
from ..limits.compute import METRICS_MAX
from ..limits.deal import LOSSES_MAX
from ..limits.shared import MAX_ITEMS
from ..limits.verification import PERTURBED_RUNS_MAX
from ..messages.deal import ClaimFile, Leaf, Metrics
from ..messages.presence import ModelOffer
from ..probe import PROBE_BYTES
from ..slots import DeviceSlot, Placement
from ..tree import Part, ShownState
from ..units import Buffer, Bytes32
from .machine import Blob

FileOffset = Annotated[int, Meta(ge=0, lt=2**56)]


class ComputeMode(IntEnum):
    """How much of our tuning a session uses. After a device error, a job is retried in the next plainer mode."""

    TUNED = 0
    NO_GRAPHS = 1  # No CUDA graphs. It computes the same bits as TUNED.
    PLAIN = 2  # Also no fused attention, own kernels or groups of experts, and the least memory. Its bits may differ.


@dataclass(frozen=True, slots=True)
class Order:
    """An encoded order (`protocol/order.py`) together with its blobs, by CID.

    Checkpoints are stored under `job` and outlive the session, so the next session resumes from them. `job` is the
    contract's id, followed by four more bytes from the second instalment on.
    """

    encoded: bytes
    blobs: Mapping[str, Blob]
    job: bytes = field(default=b"", compare=False)
    placement: Placement = field(default=Placement(), compare=False)
    has_jury: bool = field(default=True, compare=False)  # If not, bits may vary, and few checkpoints are written.
    mode: ComputeMode = field(default=ComputeMode.TUNED, compare=False, kw_only=True)
    limits_speed: bool = field(default=True, compare=False, kw_only=True)  # If not, only a day's silence is a hang.
    claimed_result: bytes = field(default=b"", compare=False)
    """The responses that an inference job has already claimed. Generating them again could give other tokens."""


@dataclass(frozen=True, slots=True)
class TrialResult:
    """The measurements from a trial run of the first unit, taken before the worker starts the contract."""

    unit_ms: int
    state_bytes: int
    work_mflop: int  # the total work, estimated from the order as the buyer should have done; 0 if unknown
    objection: str  # why not to take the order: it fails, or machines would disagree about it; else empty
    judged_bytes: int = 0  # the maximum amount of data that a juror fetches
    tokens: int = 0  # the maximum billable tokens
    memory_bytes: int = 0  # the peak that follows from the order; 0 if it is unknown
    saved_bytes: int = 0  # the total size of the checkpoints that the order asks for
    computed_mflop: int = 0  # the part of `work_mflop` that takes time; 0 if it is unknown
    launches: int = 0  # the GPU kernels of one unit, which a trial launches one by one
    offloaded_bytes: int = 0  # the peak on a GPU that keeps parts of the job in RAM; 0 if that saves nothing


@dataclass(frozen=True, slots=True)
class SavedCheckpoint:
    """The location of a state in a training job's checkpoint file.

    That state and the file's first `journal_bytes` are enough to resume on another machine.
    """

    step: FileOffset
    offset: FileOffset
    size: FileOffset
    journal_bytes: FileOffset
    states_offset: FileOffset  # the end of the space reserved for the journal


@dataclass(frozen=True, slots=True)
class BatchDone:
    """A progress report, sent after each epoch and otherwise at most once per PROGRESS_INTERVAL_MS.

    Fields ending in `_micro` are scaled by 10^6.
    """

    step: int  # the number of completed steps, responses or prediction batches
    epoch: int  # 0-based
    metrics_micro: Metrics  # in the captured graph's order, with the loss first
    step_time_us: int
    learning_rate_nano: int
    validation_micro: Metrics | None = None  # set if an evaluation was due
    epoch_micro: Metrics = ()  # the means of `metrics_micro` over an epoch that has just ended
    elapsed_ms: int = 0  # since this training process began its steps
    checkpoint: SavedCheckpoint | None = field(default=None, compare=False)  # the latest one
    metric_names: Annotated[tuple[str, ...], Meta(max_length=METRICS_MAX)] = field(default=(), compare=False)
    losses: Annotated[bytes, Meta(max_length=4 * LOSSES_MAX)] = field(default=b"", compare=False)
    """The float32 losses of the steps since the last report, ending with `step`."""
    initial_validation_micro: Metrics = ()  # the validation metrics of step 0, in a job's first report
    plateau: Plateau | None = None  # after a scheduled evaluation of an order with `patience`
    is_evaluating: bool = field(default=False, compare=False)  # whether an evaluation runs before the next step
    warning: str = field(default="", compare=False)  # for the buyer, if the model has stopped learning


@dataclass(frozen=True, slots=True)
class WorkDone:
    """The outcome of an instalment, from which the worker builds its claim."""

    units: Leaf
    root: Bytes32
    losses: Annotated[bytes, Meta(max_length=4 * LOSSES_MAX)]
    result: Buffer  # weights, outputs, or answers
    fault: bool  # the order is at fault: its next unit fails on any machine, or is a dead step
    ended: str  # why the work stopped early; empty if it did not
    metric_names: Annotated[tuple[str, ...], Meta(max_length=METRICS_MAX)] = ()  # the labels of `metrics_micro`
    reference_entries: Annotated[int, Meta(ge=0, le=2**53)] = 0  # see `dead_steps.py`
    units_after_checkpoints: Annotated[tuple[Leaf, ...], Meta(max_length=MAX_ITEMS)] = field(default=(), compare=False)
    """The training steps that can be rechecked without replaying the steps before them."""


class ClaimStatus(Enum):
    """A juror's verdict. The values are those of `Opinion.status`."""

    VALID = "valid"
    INVALID = "invalid"
    INCONCLUSIVE = "inconclusive"  # no unit is false, but one cannot be judged or lies just beyond its tolerance
    UNAVAILABLE = "unavailable"  # a state was not provided


@dataclass(frozen=True, slots=True)
class JudgingTask:
    """A claim to verify, with the random choices that the chain has made for it."""

    claim: ClaimFile
    drawn: tuple[int, ...]  # the units to check
    seed: bytes  # the claim's random seed, from which all jurors choose the same slices
    probe_key: bytes  # see `probe.py`; the probe is taken in the first drawn unit
    pool: bytes
    memory_mb: int


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of a verification. A valid one has a probe and, for training, the sizes of a state's four parts."""

    status: ClaimStatus
    reason: str = ""
    probe: Annotated[bytes, Meta(max_length=PROBE_BYTES)] = b""
    state_sizes: Annotated[tuple[FileOffset, ...], Meta(max_length=4)] = ()
    device: str = field(default="", compare=False)  # the hardware that verified; empty for the node's main slot


class RevealState(Protocol):
    """Fetches parts of the state at a leaf, in full or as openings of `slices` (`evidence/slices.py`).

    Returns None if they are not provided.
    """

    async def __call__(self, leaf: int, parts: Collection[Part], slices: bytes = b"", /) -> ShownState | None: ...


class WorkSession(Protocol):
    """Computes one instalment of an order in a single-use, sandboxed process.

    Its methods raise LocalError if the order is invalid. The other errors tell the worker how to go on:

    - DiskFull and DeviceBusy: the checkpoints are valid, and the same call succeeds in a new session once there is
      room.
    - DeviceFailed: earlier steps may be wrong too, and a plainer `ComputeMode` may succeed.
    - Any other ExecutionFailed, except OrderAtFault: the process was killed, and its checkpoints are valid.
    """

    async def attempt(self, perturbed_runs: int = PERTURBED_RUNS_MAX) -> TrialResult:
        """Compute the first unit as a trial, and discard its result.

        `perturbed_runs` sets how thoroughly to check that jurors could verify it; 0 skips that check.
        """

    async def work(self, emit: Callable[[BatchDone], Awaitable[None]], units: int = 0) -> WorkDone:
        """Compute the order's first `units` (0: all), or until one fails, or until `stop`."""

    async def repeat(self, units: int) -> WorkDone:
        """Recompute the first `units`, which were claimed before a crash, so that jurors can fetch their states."""

    async def recheck(self, units: Sequence[int]) -> str:
        """Verify finished units with other kernels, as a juror would. Returns why jurors may reject them, or ""."""

    async def probes(self, unit: int, keys: Sequence[bytes]) -> tuple[bytes, ...]:
        """Return the probe of a finished unit for each key (`probe.py`); empty ones where the order has none."""

    def stop(self) -> None:
        """End `work` after its current unit. The completed units can be claimed."""

    async def show(self, leaf: int, part: Part, slices: bytes = b"") -> ShownState:
        """Return one part of a computed state, recomputing it if necessary. Only training supports `slices`."""

    async def copy(self, leaf: int, part: Part) -> ShownState:
        """Return a whole part like `show`, but for the worker's own disk instead of a peer."""


class Compute(Protocol):
    """A node's means of computing and verifying jobs. `pools` are the ids of the pools that it can work in."""

    @property
    def pools(self) -> tuple[bytes, ...]: ...
    @property
    def slots(self) -> tuple[DeviceSlot, ...]:
        """The hardware for trainings and predictions, as it is right now. Slots may come and go."""

    @property
    def description(self) -> dict[str, str]:
        """Details for the operator, including `device`, `memory_mb` and `sandbox`."""

    def offers(self) -> tuple[ModelOffer, ...]:
        """Return the language models currently served, as `Models.offers` does."""

    def prepare(self, within_s: float = 0.0) -> None:
        """Start warming up in the background for work that is expected soon, and stay ready for `within_s` more."""

    def discard_checkpoints(self, is_obsolete: Callable[[bytes], bool]) -> None:
        """Delete the checkpoints of all jobs for which `is_obsolete` returns True."""

    def work(self, order: Order) -> AbstractAsyncContextManager[WorkSession]: ...
    async def judge(self, order: Order, task: JudgingTask, result: Buffer, show: RevealState) -> Finding:
        """Verify the drawn units of an instalment, and check `result` against the claim.

        This requests only the first leaf, and the leaves before and after each drawn unit and the last unit. A
        malicious state produces a finding, not an exception.
        """


class InferenceSession(Protocol):
    """Runs one task on one model.

    Its methods raise LocalError if the task is invalid for the model (the buyer's fault), ExecutionFailed if the
    computation crashes or the model is missing (this node's fault), and TransientError if a model server does not
    answer. Any of these ends the session.
    """

    async def generate(self, emit: Callable[[TokensGenerated], Awaitable[None]]) -> tuple[Generated, ...]:
        """Answer every prompt, in order; pieces go to `emit` as they come."""

    async def check(self, generated: Generated) -> InferenceCheck:
        """Verify a worker's response to one prompt. A malformed response fails the check and never raises."""


class Models(Protocol):
    """The language models that a node serves, each on the backend of its kind."""

    def offers(self) -> tuple[ModelOffer, ...]:
        """Return at most MODELS_OFFERED_MAX registered models by name, and then the private ones of buyers."""

    def prepare(self, model: bytes) -> None:
        """Start loading a model in the background for work that is expected soon."""

    def session(self, model: bytes, task: InferTask) -> AbstractAsyncContextManager[InferenceSession]:
        """Open a session for a task on the model with this id.

        Entering it raises ExecutionFailed if the model is not served here, LocalError if the task does not fit the
        model, and TransientError if a model server does not answer.
        """

"""The messages between a node and its worker process. A frame is a big-endian u32 length followed by a MessagePack map
of `kind` and `body`.

Both sides check a frame's length before reading it. The worker runs untrusted jobs, so the node decodes each body into
exactly the type for its kind, and raises ExecutionFailed otherwise. Only messages that carry results may be large,
because a decoded list takes many times its encoded size, and decoding blocks the event loop.
"""

from __future__ import annotations

import math
import struct
from dataclasses import dataclass, field
from typing import Annotated, Any

import msgspec

from ...protocol.causes import cause_of
from ...protocol.errors import (
    CyxError,
    DeviceBusy,
    DeviceFailed,
    DiskFull,
    ExecutionFailed,
    LocalError,
    PromptError,
    RemoteError,
)
from ...protocol.inference import Generated, InferenceCheck, InferTask, TokensGenerated
from ...protocol.language_model import ModelManifest
from ...protocol.limits.compute import ANSWERS_MAX_BYTES
from ...protocol.limits.verification import PERTURBED_RUNS_MAX, PIECE_BYTES
from ...protocol.messages.fields import Count
from ...protocol.ports.compute import BatchDone, ComputeMode, Finding, TrialResult, WorkDone
from ...protocol.tree import ShownState
from ...protocol.units import Buffer
from ..device.determinism import Instructions
from ..device.failures import UnexplainedFailure
from ..device.memory import GpuMemory
from ..device.notices import MemoryNeed, Notice
from ..limits import KERNEL_CACHE_MAX_BYTES, WORKER_FRAME_MAX_BYTES, WORKER_REPORT_MAX_BYTES
from ..training.case import ClaimUnderReview, StateRequest, WantedChunks
from .defects import Defect

HEADER = struct.Struct(">I")
# Options on a worker's command line.
OTHER_KERNELS = "other-kernels"
NO_OWN_KERNELS = "no-own-kernels"
PRIVATE_TMP = "private-tmp"


class Frame(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One message in either direction; `body` is decoded according to `kind`."""

    kind: str
    body: msgspec.Raw


@dataclass(frozen=True, slots=True)
class Ready:
    """The first message of a worker or fork server, which describes its hardware and sandbox."""

    description: dict[str, str]
    device: str
    seccomp: str
    landlock: str
    forks: bool  # True for a fork server, which takes no commands
    gpu: GpuMemory | None = None
    kernel_fallback: str = ""  # why hashing and random numbers run on the host despite a GPU
    instruction_sets: dict[Instructions, dict[str, str]] = field(default_factory=dict)  # its description with each


@dataclass(frozen=True, slots=True)
class MemoryLease:
    """Reports a worker's peak memory, after its first steps and whenever its VRAM use grows."""

    ram_bytes: Annotated[int, msgspec.Meta(ge=0)] = 0
    vram_bytes: Annotated[int, msgspec.Meta(ge=0)] = 0


@dataclass(frozen=True, slots=True)
class LoadOrder:
    """Gives a worker its order. `sizes` lists the blobs in the order in which their descriptors were passed."""

    encoded: bytes
    sizes: dict[str, int]
    in_part: bool = False  # the training data is incomplete, so chunks must be requested
    memory_bytes: int | None = None  # the session's RAM limit, if lower than the one at startup
    scratch_bytes: int = 0  # size limit of the checkpoint file, which is the last descriptor; 0 if none
    has_jury: bool = True
    mode: ComputeMode = ComputeMode.TUNED
    defects: tuple[Defect, ...] = ()  # the start-up tests that the worker's GPU has failed
    limits_speed: bool = True


@dataclass(frozen=True, slots=True)
class TryUnit:
    """Asks a worker to run the order's trial."""

    deadline: float = math.inf  # the `time.monotonic` value at which the node gives up the award
    perturbed_runs: int = PERTURBED_RUNS_MAX


@dataclass(frozen=True, slots=True)
class DoUnits:
    """Asks a worker to compute the first `units` units, or all if 0, and to stream progress events."""

    units: int
    repeat: bool = False  # the units were already claimed, so no step may be interrupted


@dataclass(frozen=True, slots=True)
class Recheck:
    """Asks a worker to verify some of its own units with different kernels."""

    units: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class Rechecked:
    """The reply to `Recheck`. `reason` says why jurors may reject the units, and is empty if they passed."""

    reason: str


@dataclass(frozen=True, slots=True)
class TakeProbes:
    """Asks a worker for one probe of `unit` per key."""

    unit: int
    keys: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class Probed:
    """The reply to `TakeProbes`."""

    probes: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class StopTraining:
    """Asks a worker to stop after the current unit. This command has no reply of its own."""


@dataclass(frozen=True, slots=True)
class ShowPart:
    """Asks a worker to reveal one part of a state. `part` is a value of `tree.Part`."""

    leaf: int
    part: str
    slices: bytes = b""


@dataclass(frozen=True, slots=True)
class ResultChunk:
    """A chunk of a result or state part, sent in either direction ahead of a message that omits this data."""

    name: str
    data: Buffer


@dataclass(frozen=True, slots=True)
class JudgeClaim:
    """Asks a worker process to verify a claim.

    The process may send `StateRequest`, which the node answers with `ShownParts`, and `WantedChunks` or `WantedResult`,
    which the node answers with `Brought`.
    """

    case: ClaimUnderReview


@dataclass(frozen=True, slots=True)
class ShownParts:
    """The reply to `StateRequest`. `state` is None if the claimant did not provide it."""

    state: ShownState | None


@dataclass(frozen=True, slots=True)
class WantedResult:
    """Asks the node to send the result of the claim under review."""


@dataclass(frozen=True, slots=True)
class Brought:
    """Confirms that the requested chunks are now in the data file, or that the result has been sent."""


@dataclass(frozen=True, slots=True)
class LoadModel:
    """Gives a worker a language model and an inference task. It is sent instead of `LoadOrder`."""

    manifest: ModelManifest
    program: bytes
    weights: bytes
    task: InferTask


@dataclass(frozen=True, slots=True)
class Generate:
    """Asks a worker to respond to every prompt and to stream the tokens."""


@dataclass(frozen=True, slots=True)
class CheckGeneration:
    """Asks a worker to verify a claimed response."""

    claimed: Generated


@dataclass(frozen=True, slots=True)
class GenerationDone:
    """The reply to `Generate`."""

    answers: tuple[Generated, ...]


@dataclass(frozen=True, slots=True)
class Alive:
    """A heartbeat, or the acknowledgement of a command that has no result."""


@dataclass(frozen=True, slots=True)
class WorkerFailure:
    """Reports a failed command. `kind` selects the exception type."""

    kind: str
    message: str
    field: str = ""
    fix: str = ""
    is_out_of_memory: bool = False
    is_too_long: bool = False
    token_counts: tuple[Count, Count] | None = None


COMMANDS = {
    kind.__name__: kind
    for kind in (
        LoadOrder, TryUnit, DoUnits, StopTraining, ShowPart, JudgeClaim, ShownParts, Brought, LoadModel, Generate,
        CheckGeneration, ResultChunk, Recheck, TakeProbes,
    )
}  # fmt: skip
REPORTS = {
    kind.__name__: kind
    for kind in (
        Ready, TrialResult, BatchDone, WorkDone, ShownState, StateRequest, WantedChunks, Finding, TokensGenerated,
        GenerationDone, InferenceCheck, Alive, WorkerFailure, MemoryLease, ResultChunk, WantedResult, Rechecked, Probed,
        Notice, MemoryNeed,
    )
}  # fmt: skip
_LARGE = {
    **{kind.__name__: PIECE_BYTES + WORKER_REPORT_MAX_BYTES for kind in (WorkDone, ShownState, ResultChunk)},
    GenerationDone.__name__: 2 * ANSWERS_MAX_BYTES,
    **dict.fromkeys(("RequestChunk", "RequestDone"), 2 * ANSWERS_MAX_BYTES),  # reports of a GGUF model's process
    "ModelLoaded": KERNEL_CACHE_MAX_BYTES + WORKER_REPORT_MAX_BYTES,
}
"""The size limits of the messages that may exceed WORKER_REPORT_MAX_BYTES."""
_FAILURE_TYPES: dict[str, type[CyxError]] = {
    "disk": DiskFull,
    "prompt": PromptError,
    "local": LocalError,
    "busy": DeviceBusy,
    "device": DeviceFailed,
    "unexplained": UnexplainedFailure,
    "remote": RemoteError,
}
"""The exception type of each kind of `WorkerFailure`, subclasses first. Any other kind is ExecutionFailed."""
_ENCODER = msgspec.msgpack.Encoder()
_FRAMES = msgspec.msgpack.Decoder(Frame)


def encode_frame(message: object) -> bytes:
    """Encode a message with its length prefix. Raises ExecutionFailed if it is too large."""
    payload = _ENCODER.encode({"kind": type(message).__name__, "body": message})
    if len(payload) > WORKER_FRAME_MAX_BYTES:
        raise ExecutionFailed(f"{type(message).__name__} takes {len(payload)} bytes, over the frame size limit")
    return HEADER.pack(len(payload)) + payload


def frame_length(header: bytes) -> int:
    """Return the payload length in `header`. Raises ExecutionFailed if it exceeds the limit."""
    length: int = HEADER.unpack(header)[0]
    if length > WORKER_FRAME_MAX_BYTES:
        raise ExecutionFailed(f"a frame of {length} bytes exceeds the size limit of worker messages")
    return length


def decode_frame(payload: bytes | bytearray, kinds: dict[str, Any], *, from_worker: bool = False) -> object:
    """Decode a payload as one of the message types in `kinds`. Raises ExecutionFailed on anything else."""
    try:
        frame = _FRAMES.decode(payload)
        if (from_worker or kinds is REPORTS) and len(payload) > _LARGE.get(frame.kind, WORKER_REPORT_MAX_BYTES):
            raise ExecutionFailed(f"the worker process sent {len(payload)} bytes of {frame.kind[:20]}")
        return msgspec.msgpack.decode(frame.body, type=kinds[frame.kind])
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError, KeyError) as error:
        raise ExecutionFailed(f"the worker process sent an invalid message: {cause_of(error)}") from None


def to_failure(error: CyxError) -> WorkerFailure:
    """Convert an exception to the message that carries it to the node."""
    kind = next((kind for kind, error_type in _FAILURE_TYPES.items() if isinstance(error, error_type)), "execution")
    if isinstance(error, PromptError):
        return WorkerFailure(
            kind, error.message, error.field, error.fix, is_too_long=error.is_too_long, token_counts=error.token_counts
        )
    if isinstance(error, LocalError):
        return WorkerFailure(kind, error.message, error.field, error.fix)
    is_out_of_memory = isinstance(error, ExecutionFailed) and error.is_out_of_memory
    return WorkerFailure(kind, error.message, fix=error.fix, is_out_of_memory=is_out_of_memory)


def from_failure(failure: WorkerFailure) -> CyxError:
    """Convert a failure message back to an exception."""
    error_type = _FAILURE_TYPES.get(failure.kind, ExecutionFailed)
    if error_type is PromptError:
        return PromptError(
            failure.message,
            field=failure.field,
            fix=failure.fix,
            is_too_long=failure.is_too_long,
            token_counts=failure.token_counts,
        )
    if issubclass(error_type, LocalError):
        return error_type(failure.message, field=failure.field, fix=failure.fix)
    if issubclass(error_type, ExecutionFailed):
        return error_type(failure.message, fix=failure.fix, is_out_of_memory=failure.is_out_of_memory)
    return error_type(failure.message, fix=failure.fix)

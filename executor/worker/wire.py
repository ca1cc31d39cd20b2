"""Frames between a node and its worker process: a big-endian u32 length, then MessagePack of {kind, body}.

Both sides bound a frame before they read it. The node does not trust its worker, which computes for strangers: each
body is decoded into exactly the type that belongs to its kind, and anything else is ExecutionFailed. Only what carries
results may be large, since a list takes many times the memory of its bytes, and nothing else goes on while it is read.
"""

from __future__ import annotations

import math
import struct
from dataclasses import dataclass
from typing import Annotated, Any

import msgspec

from ...protocol.causes import cause_of
from ...protocol.errors import CyxError, DeviceFailed, ExecutionFailed, LocalError, RemoteError
from ...protocol.inference import Generated, InferenceCheck, InferTask, TokensGenerated
from ...protocol.limits.compute import ANSWERS_MAX_BYTES
from ...protocol.limits.verification import PERTURBED_RUNS_MAX, PIECE_BYTES
from ...protocol.ports.compute import BatchDone, Finding, TrialResult, WorkDone
from ...protocol.tree import ShownState
from ...protocol.units import Buffer
from ..device.memory import GpuMemory
from ..limits import WORKER_FRAME_MAX_BYTES, WORKER_REPORT_MAX_BYTES
from ..text.model import ModelManifest
from ..training.case import ClaimUnderReview, StateRequest, WantedChunks

HEADER = struct.Struct(">I")
OTHER_KERNELS, PRIVATE_TMP = "other-kernels", "private-tmp"  # options on a worker's command line


class Frame(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One message in either direction; `body` is decoded according to `kind`."""

    kind: str
    body: msgspec.Raw


@dataclass(frozen=True, slots=True)
class Ready:
    """First frame of a worker, and of a parent of workers: the class it computes in, its device, what confines it."""

    description: dict[str, str]
    device: str
    seccomp: str
    landlock: str
    forks: bool  # it takes no commands, but forks a worker for each request
    gpu: GpuMemory | None = None
    kernel_fallback: str = ""  # why it hashes and draws random numbers on the host although it has a GPU


@dataclass(frozen=True, slots=True)
class MemoryLease:
    """Worker to node, after its first steps and whenever its VRAM has grown: the most memory that it has needed."""

    ram_bytes: Annotated[int, msgspec.Meta(ge=0)] = 0
    vram_bytes: Annotated[int, msgspec.Meta(ge=0)] = 0


@dataclass(frozen=True, slots=True)
class LoadOrder:
    """Node to worker, once: an encoded order, and the sizes of its blobs, whose files it was given in turn."""

    encoded: bytes
    sizes: dict[str, int]
    in_part: bool = False  # whether chunks of the training data have to be asked for
    memory_bytes: int | None = None  # of RAM for this session, if that is less than the worker was started with
    scratch_bytes: int = 0  # for checkpoints, in the file that follows those of the blobs; 0: there is none


@dataclass(frozen=True, slots=True)
class TryUnit:
    """Node to worker: compute the first unit, and forget it."""

    deadline: float = math.inf  # at which the node gives up the award, by `time.monotonic`
    perturbed_runs: int = PERTURBED_RUNS_MAX


@dataclass(frozen=True, slots=True)
class DoUnits:
    """Node to worker: compute the first `units` (0: all), and stream events."""

    units: int
    repeat: bool = False  # they were claimed before, so no step may be dropped


@dataclass(frozen=True, slots=True)
class Recheck:
    """Node to worker: judge these units of its own work, with other kernels."""

    units: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class Rechecked:
    """Answer to Recheck: why jurors may refuse the units, or nothing."""

    reason: str


@dataclass(frozen=True, slots=True)
class TakeProbes:
    """Node to worker: the probe of a unit for each key."""

    unit: int
    keys: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class Probed:
    """Answer to TakeProbes."""

    probes: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class StopTraining:
    """Node to a worker that trains: end after this unit. It has no answer of its own."""


@dataclass(frozen=True, slots=True)
class ShowPart:
    """Node to worker: one part of a state, see `tree.Part`."""

    leaf: int
    part: str
    slices: bytes = b""


@dataclass(frozen=True, slots=True)
class ResultChunk:
    """In both directions: of a result or of a state's part, which is empty in the message that follows them."""

    name: str
    data: Buffer


@dataclass(frozen=True, slots=True)
class JudgeClaim:
    """Node to worker, instead of working: judge a claim. The worker sends Wanted and is answered with ShownParts;
    WantedChunks or WantedResult, and Brought."""

    case: ClaimUnderReview


@dataclass(frozen=True, slots=True)
class ShownParts:
    """Node to a worker that judges: what it wanted, or nothing."""

    state: ShownState | None


@dataclass(frozen=True, slots=True)
class WantedResult:
    """Worker to node: send the claim's result."""


@dataclass(frozen=True, slots=True)
class Brought:
    """Node to a worker that judges: the chunks that it wanted are in the file, or the result has been sent."""


@dataclass(frozen=True, slots=True)
class LoadModel:
    """Node to worker, once, instead of LoadOrder: a language model and what it is asked."""

    manifest: ModelManifest
    program: bytes
    weights: bytes
    task: InferTask


@dataclass(frozen=True, slots=True)
class Generate:
    """Node to worker: answer every prompt, and stream tokens."""


@dataclass(frozen=True, slots=True)
class CheckGeneration:
    """Node to worker: judge a claimed answer."""

    claimed: Generated


@dataclass(frozen=True, slots=True)
class GenerationDone:
    """Answer to Generate."""

    answers: tuple[Generated, ...]


@dataclass(frozen=True, slots=True)
class Alive:
    """Nothing to report, still computing."""


@dataclass(frozen=True, slots=True)
class WorkerFailure:
    """The command failed. `kind` says whose fault it is: local, remote, device or execution."""

    kind: str
    message: str
    field: str = ""
    fix: str = ""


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
    )
}  # fmt: skip
_LARGE = {
    **{kind.__name__: PIECE_BYTES + WORKER_REPORT_MAX_BYTES for kind in (WorkDone, ShownState, ResultChunk)},
    GenerationDone.__name__: 2 * ANSWERS_MAX_BYTES,
}
"""Reports that may be larger than others."""
_ENCODER = msgspec.msgpack.Encoder()
_FRAMES = msgspec.msgpack.Decoder(Frame)


def encode_frame(message: object) -> bytes:
    """Length and payload. Raises ExecutionFailed when the message is too large."""
    payload = _ENCODER.encode({"kind": type(message).__name__, "body": message})
    if len(payload) > WORKER_FRAME_MAX_BYTES:
        raise ExecutionFailed(f"{type(message).__name__} takes {len(payload)} bytes")
    return HEADER.pack(len(payload)) + payload


def frame_length(header: bytes) -> int:
    """Bytes that follow a header. Raises ExecutionFailed when they are too many."""
    length: int = HEADER.unpack(header)[0]
    if length > WORKER_FRAME_MAX_BYTES:
        raise ExecutionFailed(f"a frame of {length} bytes")
    return length


def decode_frame(payload: bytes | bytearray, kinds: dict[str, Any]) -> object:
    """The message in `payload`, one of `kinds`. Raises ExecutionFailed on anything else."""
    try:
        frame = _FRAMES.decode(payload)
        if kinds is REPORTS and len(payload) > _LARGE.get(frame.kind, WORKER_REPORT_MAX_BYTES):
            raise ExecutionFailed(f"the worker process sent {len(payload)} bytes of {frame.kind[:20]}")
        return msgspec.msgpack.decode(frame.body, type=kinds[frame.kind])
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError, KeyError) as error:
        raise ExecutionFailed(f"the worker process sent an invalid message: {cause_of(error)}") from None


def to_failure(error: CyxError) -> WorkerFailure:
    """How an error travels to the node."""
    if isinstance(error, LocalError):
        return WorkerFailure("local", error.message, error.field, error.fix)
    if isinstance(error, DeviceFailed):
        return WorkerFailure("device", str(error))
    return WorkerFailure("remote" if isinstance(error, RemoteError) else "execution", str(error))


def from_failure(failure: WorkerFailure) -> CyxError:
    """The error as the node raises it."""
    if failure.kind == "local":
        return LocalError(failure.message, field=failure.field, fix=failure.fix)
    if failure.kind == "device":
        return DeviceFailed(failure.message)
    return RemoteError(failure.message) if failure.kind == "remote" else ExecutionFailed(failure.message)

"""Messages between a node and the agent on a machine of its cluster. Both run the same version of cyxnode.

Each request has a stream of its own, and closing that stream cancels it. The first stream stays open: on it the agent
repeats its MachineStatus, and the node its Directives.
"""

from __future__ import annotations

from dataclasses import dataclass

from ...executor.sandbox.wire import Probed, Rechecked, ShownParts, WorkerFailure
from ...executor.training.case import StateRequest, WantedChunks
from ...protocol.ports.compute import BatchDone, ComputeMode, Finding, JudgingTask, TrialResult, WorkDone
from ...protocol.slots import DeviceSlot, Placement
from ...protocol.tree import Part, ShownState


@dataclass(frozen=True, slots=True)
class MachineStatus:
    slots: tuple[DeviceSlot, ...]
    description: dict[str, str]


@dataclass(frozen=True, slots=True)
class Directives:
    """The state that the node wants a machine to be in. Each message replaces the previous one."""

    jobs: frozenset[bytes]  # whose checkpoints are still needed
    suspended: frozenset[str]  # slots
    stopped: frozenset[int]  # sessions
    prepared: int  # counts the hints that work will come soon
    interrupted: dict[str, int]  # by slot: counts the demands to drop the current step
    released: frozenset[str] = frozenset()  # slots whose GPU the owner has taken back


NO_DIRECTIVES = Directives(frozenset(), frozenset(), frozenset(), 0, {})


@dataclass(frozen=True, slots=True)
class OrderHeader:
    """An order without its blobs. The agent answers with MissingBlobs, and the node sends these."""

    encoded: bytes
    sizes: dict[str, int]
    partial: frozenset[str]  # blobs of which a juror has only some chunks
    job: bytes
    placement: Placement
    has_jury: bool = True
    mode: ComputeMode = ComputeMode.TUNED
    limits_speed: bool = True


@dataclass(frozen=True, slots=True)
class MissingBlobs:
    cids: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class OpenSession:
    """Opens a work session that lasts as long as this stream.

    With `restore`, the node's copy of the job's checkpoint file follows the blobs and replaces the machine's.
    """

    session: int
    order: OrderHeader
    fingerprint: bytes  # selects the checkpoint file
    restore: bool


@dataclass(frozen=True, slots=True)
class SessionOpened:
    pass


@dataclass(frozen=True, slots=True)
class RunTrial:
    session: int
    within_s: float  # a duration rather than a deadline, because the machines' clocks differ
    perturbed_runs: int


@dataclass(frozen=True, slots=True)
class RunUnits:
    """Runs a session's units. The agent replies with BatchDone events, WorkDone and the result's bytes."""

    session: int
    units: int  # 0: all
    repeat: bool  # whether this replays units that were already claimed


@dataclass(frozen=True, slots=True)
class RunRecheck:
    """Asks a session to recheck some of its own units. The agent replies with Rechecked."""

    session: int
    units: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class RunProbes:
    """Requests the probes of one unit. The agent replies with Probed."""

    session: int
    unit: int
    keys: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class ShowState:
    """Requests part of a committed state. The agent replies with ShownState and the part's bytes."""

    session: int
    leaf: int
    part: Part
    slices: bytes


@dataclass(frozen=True, slots=True)
class ReadCheckpoints:
    """Requests a byte range of a job's checkpoint file."""

    job: bytes
    fingerprint: bytes
    offset: int
    size: int


@dataclass(frozen=True, slots=True)
class RunJudge:
    """Asks the agent to verify a claim.

    The result's bytes follow the order's blobs. The agent sends StateRequest or WantedChunks messages until it has its
    Finding.
    """

    order: OrderHeader
    task: JudgingTask


@dataclass(frozen=True, slots=True)
class Extent:
    """Announces `size` raw bytes that belong at `offset`. An empty extent ends a file."""

    offset: int
    size: int


Request = (
    Directives | OpenSession | RunTrial | RunUnits | RunRecheck | RunProbes | ShowState | ReadCheckpoints | RunJudge
)
KINDS = {
    kind.__name__: kind
    for kind in (
        MachineStatus,
        Directives,
        MissingBlobs,
        OpenSession,
        SessionOpened,
        RunTrial,
        RunUnits,
        ShowState,
        ReadCheckpoints,
        RunJudge,
        Extent,
        TrialResult,
        BatchDone,
        WorkDone,
        ShownState,
        ShownParts,
        StateRequest,
        WantedChunks,
        Finding,
        WorkerFailure,
        RunRecheck,
        Rechecked,
        RunProbes,
        Probed,
    )
}

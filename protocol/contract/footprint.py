"""The resources that a job needs: a juror's download, and a worker's time, disk, download and upload.

Buyers and nodes derive these from the sizes in an announce, so fees, bids and a buyer's early refusal agree. Sizes are
MB of 10^6 bytes, rounded up as an announce states them.
"""

from __future__ import annotations

from ..job_kinds import traits
from ..limits.scripts import SPEED_RANKING_MS
from ..limits.shared import MICRO
from ..limits.trade import (
    FETCH_MB_PER_S,
    FURTHER_RANK_PERCENT,
    GPU_EAGER_LAUNCH_US,
    GPU_HOST_LAUNCH_US,
    GPU_LAUNCH_US,
    GPU_LAUNCHES_MAX_MS,
    GPU_MFLOP_PER_LAUNCH,
    GPU_SMALL_MFLOP_PER_S,
    GPU_STEP_LAUNCHES_MAX,
    JUROR_COST_MICRO_PER_MB,
    REFERENCE_GPU_MFLOP_PER_S,
    SLOWDOWN_MAX,
    STATES_JUDGED,
)
from ..limits.verification import CHECKPOINTS_MIN, REBUILT_KEPT, SLICED_FROM_BYTES, SLICED_STATES_JUDGED
from .draw import SIGNERS_MAX

STATES_HELD = 2  # in a job with several instalments, a juror fetches the first and the last state in full
RESULT_COPIES = 2  # a worker stores a result as it is computed, and again in the blob store
SAVED_UPLOADS = SIGNERS_MAX + 1  # a saved checkpoint goes to a majority of jurors and to the buyer
SAVED_COPIES = 4  # a worker stores a checkpoint as a state of up to three times its size, and in the blob store


def launches_ms(work_mflop: int, units: int, device: str, host_launches: int = 0) -> int:
    """Return the minimum time that kernel launches impose on a job, however high the device's throughput.

    The launches within a CUDA graph are derived from the work. `host_launches` are those of a unit that has no graph.
    """
    if device != "cuda":
        return 0
    small_model_ms = min(1_000 * work_mflop // GPU_SMALL_MFLOP_PER_S, units * GPU_LAUNCHES_MAX_MS)
    launches = min(work_mflop // GPU_MFLOP_PER_LAUNCH, units * GPU_STEP_LAUNCHES_MAX)
    return max(small_model_ms, launches * GPU_LAUNCH_US // 1_000, units * host_launches * GPU_HOST_LAUNCH_US // 1_000)


def trial_unit_ms(limit_ms: int, launches: int) -> int:
    """Return a unit's time limit in a trial, which has no CUDA graph. The cap keeps a crafted graph from lifting it."""
    return max(limit_ms, min(launches * GPU_EAGER_LAUNCH_US // 1_000, SLOWDOWN_MAX * limit_ms))


def computing_ms(
    work_mflop: int, units: int, mflop_per_s: int, device: str, ranks: int = 1, host_launches: int = 0
) -> int:
    """Return the time for all units of a job on `ranks` slots of this throughput, at least one second."""
    work_mflop = work_mflop * 100 // (100 + FURTHER_RANK_PERCENT * (ranks - 1))
    return max(1_000, 1_000 * work_mflop // max(1, mflop_per_s), launches_ms(work_mflop, units, device, host_launches))


def working_ms(
    kind: str, work_mflop: int, units: int, mflop_per_s: int, device: str, ranks: int = 1, host_launches: int = 0
) -> int:
    """Return the time that a node bids for a job's units.

    Nobody knows how long a script takes, so all nodes bid its time limit, and a slower one a few seconds more. The bid
    that ends first is then the one that starts first, and among free nodes that of the fastest.
    """
    if not traits(kind).counts_seconds:
        return computing_ms(work_mflop, units, mflop_per_s, device, ranks, host_launches)
    return 1_000 * units + SPEED_RANKING_MS * REFERENCE_GPU_MFLOP_PER_S // (REFERENCE_GPU_MFLOP_PER_S + mflop_per_s)


def is_sliced(kind: str, state_mb: int) -> bool:
    """Return whether jurors fetch slices of this job's states."""
    return traits(kind).has_weights and state_mb * MICRO > SLICED_FROM_BYTES


def juror_states_mb(kind: str, state_mb: int, *, split: bool = False) -> int:
    """Return the size of the states and result that one juror fetches per claim.

    `split` means that the job has several instalments. The only state of a prediction job is its result.
    """
    if kind == "predict":
        return state_mb
    states = SLICED_STATES_JUDGED if is_sliced(kind, state_mb) else STATES_JUDGED
    if split:
        states += STATES_HELD
    return state_mb * states


def upload_mb(kind: str, state_mb: int, *, split: bool = False, saved_mb: int = 0, judged: bool = True) -> int:
    """Return a worker's upload per claim: one state for the buyer and, if `judged`, those for a majority of jurors.

    A state below 1 MB is ignored. All of the job's saved checkpoints are included, because the number of claims is
    itself derived from this value.
    """
    if not judged:
        return (state_mb if state_mb > 1 else 0) + saved_mb
    states_mb = 0 if state_mb <= 1 else SIGNERS_MAX * juror_states_mb(kind, state_mb, split=split) + state_mb
    return states_mb + SAVED_UPLOADS * saved_mb


def upload_s(
    kind: str, state_mb: int, uplink_bytes_per_s: int, *, split: bool = False, saved_mb: int = 0, judged: bool = True
) -> int:
    """Return the duration of a worker's upload per claim, in whole seconds."""
    size_mb = upload_mb(kind, state_mb, split=split, saved_mb=saved_mb, judged=judged)
    return size_mb * MICRO // max(1, uplink_bytes_per_s)


def saving_price(saved_mb: int) -> int:
    """Return the micro-CYX that a bid adds for uploading saved checkpoints, at a juror's price per byte."""
    return SAVED_UPLOADS * saved_mb * JUROR_COST_MICRO_PER_MB


def fetch_s(data_mb: int) -> int:
    """Return the whole seconds that a bid includes for fetching or saving a job's data while it holds a slot."""
    return data_mb // FETCH_MB_PER_S


def disk_mb(kind: str, data_mb: int, state_mb: int, units: int, saved_mb: int = 0) -> int:
    """Return the minimum disk space that a worker needs for a job's data and result.

    A training job also needs the minimum number of checkpoints, and two copies of the states drawn for verification: in
    the checkpoint file and in the blob store. A script's folder exists twice, as blobs and unpacked.
    """
    data_mb *= 2 if traits(kind).runs_buyers_code else 1
    checkpoints = min(units + 1, CHECKPOINTS_MIN + 2 * REBUILT_KEPT) if traits(kind).has_weights else 0
    return max(1, data_mb + (RESULT_COPIES + checkpoints) * state_mb + SAVED_COPIES * saved_mb)


def mbit_text(bytes_per_s: int) -> str:
    """Format a bandwidth in Mbit/s."""
    return f"{8 * bytes_per_s / MICRO:g} Mbit/s"

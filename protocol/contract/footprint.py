"""What a job takes of a node: a juror's download, and a worker's time, disk, download and upload.

Buyers and nodes derive these from the sizes in an announce, so fees, bids and a buyer's early refusal agree. Sizes are
MB of 10^6 bytes, rounded up as an announce states them.
"""

from __future__ import annotations

from ..limits.shared import MICRO
from ..limits.trade import (
    FETCH_MB_PER_S,
    FURTHER_RANK_PERCENT,
    GPU_LAUNCHES_MAX_MS,
    GPU_SMALL_MFLOP_PER_S,
    JUROR_COST_MICRO_PER_MB,
    STATES_JUDGED,
)
from ..limits.verification import CHECKPOINTS_MIN, REBUILT_KEPT, SLICED_FROM_BYTES, SLICED_STATES_JUDGED
from .draw import SIGNERS_MAX

STATES_HELD = 2  # that a juror fetches whole where a job has several instalments: the first and the last
RESULT_COPIES = 2  # on a worker's disk: as it is computed, and in the blob store
SAVED_UPLOADS = SIGNERS_MAX + 1  # of a saved checkpoint: to a majority of jurors, and to the buyer
SAVED_COPIES = 4  # on a worker's disk: as a whole state of up to three times its size, and in the blob store


def launches_ms(work_mflop: int, units: int, device: str) -> int:
    """The least time that a job takes on a device, however high its throughput."""
    return min(1_000 * work_mflop // GPU_SMALL_MFLOP_PER_S, units * GPU_LAUNCHES_MAX_MS) if device == "cuda" else 0


def computing_ms(work_mflop: int, units: int, mflop_per_s: int, device: str, ranks: int = 1) -> int:
    """The time for all units of a job on `ranks` slots of this throughput, and a second at least."""
    work_mflop = work_mflop * 100 // (100 + FURTHER_RANK_PERCENT * (ranks - 1))
    return max(1_000, 1_000 * work_mflop // max(1, mflop_per_s), launches_ms(work_mflop, units, device))


def is_sliced(kind: str, state_mb: int) -> bool:
    """Whether jurors fetch slices of this job's states."""
    return kind == "train" and state_mb * MICRO > SLICED_FROM_BYTES


def juror_states_mb(kind: str, state_mb: int, *, split: bool = False) -> int:
    """What one juror fetches of states and result for one claim. Predictions have one state: the result. `split`: the
    job has several instalments."""
    if kind == "predict":
        return state_mb
    return state_mb * ((SLICED_STATES_JUDGED if is_sliced(kind, state_mb) else STATES_JUDGED) + STATES_HELD * split)


def upload_mb(kind: str, state_mb: int, *, split: bool = False, saved_mb: int = 0, judged: bool = True) -> int:
    """What a worker sends for one claim: to a majority of jurors if it is `judged`, and one state to the buyer. A state
    below 1 MB counts as nothing. All of a job's saved checkpoints count, since the number of its claims follows from
    this."""
    if not judged:
        return (state_mb if state_mb > 1 else 0) + saved_mb
    states_mb = 0 if state_mb <= 1 else SIGNERS_MAX * juror_states_mb(kind, state_mb, split=split) + state_mb
    return states_mb + SAVED_UPLOADS * saved_mb


def upload_s(
    kind: str, state_mb: int, uplink_bytes_per_s: int, *, split: bool = False, saved_mb: int = 0, judged: bool = True
) -> int:
    """Whole seconds for that upload."""
    size_mb = upload_mb(kind, state_mb, split=split, saved_mb=saved_mb, judged=judged)
    return size_mb * MICRO // max(1, uplink_bytes_per_s)


def saving_price(saved_mb: int) -> int:
    """What a bid adds for uploading saved checkpoints, in micro-CYX: as much for a byte as a juror gets."""
    return SAVED_UPLOADS * saved_mb * JUROR_COST_MICRO_PER_MB


def fetch_s(data_mb: int) -> int:
    """Whole seconds for which a job's data holds a slot while it is fetched or saved, as a bid counts them."""
    return data_mb // FETCH_MB_PER_S


def disk_mb(kind: str, data_mb: int, state_mb: int, units: int, saved_mb: int = 0) -> int:
    """The least that a worker's disk must hold: data, result and, of a training, the fewest checkpoints allowed,
    with the drawn states in the checkpoint file and in the blob store."""
    checkpoints = min(units + 1, CHECKPOINTS_MIN + 2 * REBUILT_KEPT) if kind == "train" else 0
    return max(1, data_mb + (RESULT_COPIES + checkpoints) * state_mb + SAVED_COPIES * saved_mb)


def mbit_text(bytes_per_s: int) -> str:
    """A line's speed as providers state it."""
    return f"{8 * bytes_per_s / MICRO:g} Mbit/s"

"""What a training tells of itself."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class StepProgress:
    """How it goes: of one batch, scale 10^6."""

    step: int
    epoch: int
    metrics_micro: tuple[int, ...]
    epoch_micro: tuple[int, ...] = ()  # their means over the steps of this epoch that this process has done


@dataclass(frozen=True, slots=True)
class EpochDone:
    """Held-out metrics after an epoch, or after `eval_steps` steps, scale 10^6; none without held-out data."""

    epoch: int
    metrics_micro: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class Leaves:
    """Leaves from number `first` on, and the float32 losses of the steps that led to them."""

    first: int
    hashes: tuple[bytes, ...]
    losses: bytes


@dataclass(frozen=True, slots=True)
class TrainingOutcome:
    """What a training came to."""

    units: int  # steps done, each ending in a leaf
    step: int  # steps of the whole training that are done
    root: bytes  # over the leaves from 0 to `units`
    weights: bytes  # the model at the last leaf, as safetensors
    metrics_micro: tuple[int, ...] | None  # held out, scale 10^6; None where no validation was due
    reason: str = ""  # why it ended early
    fault: bool = False  # the order's: nobody can do the next step, or it is dead
    reference_entries: int = 0  # see `protocol/dead_steps.py`


Event = StepProgress | EpochDone | Leaves
